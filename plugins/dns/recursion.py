"""`Recursion`: which queries need a recursor, and what becomes of its reply."""

from dataclasses import dataclass

from twisted.internet.defer import Deferred

from .aliases import Aliases
from .messages import IN, Code, Flag, Kind, Request, Section, record
from .records import ADDRESSES, SERVFAIL, Found, Records
from .recursors import Recursors
from .replies import Question, Reply

_NOT_FORWARDED = (Kind.OPT, Kind.IXFR, Kind.AXFR)


@dataclass(eq=False, repr=False)
class Recursion:
    """Completes aliases of outside names, and forwards the queries that serfd would refuse."""

    records: Records
    recursors: Recursors

    def is_needed(self, request: Request, found: Found) -> bool:
        """Whether to ask a recursor, although serfd itself has `found` something."""
        is_desired = bool(request.flags & Flag.RECURSION_DESIRED)
        # serfd refuses a name that it does not serve. One that it serves needs a recursor only if
        # its aliases end at an outside name.
        if found.code != Code.REFUSED:
            return is_desired and found.unfinished is not None
        if request.class_ != IN or request.kind in _NOT_FORWARDED:
            return False
        # Reverse lookups are forwarded even without that flag, because a resolver that takes serfd
        # for the authority of a network does not set it.
        return is_desired or request.name[-2:] in ((b"in-addr", b"arpa"), (b"ip6", b"arpa"))

    def resolve(self, request: Request, found: Found) -> Deferred[Found | Reply]:
        """Return the records for the answer, or a reply that the client gets as it is."""
        aliases = found.unfinished
        if aliases is None:
            asked = self.recursors.ask(Question.of(request))
            return asked.addCallback(self._forwarded, request)
        kind = Kind.AAAA if request.kind == Kind.AAAA else Kind.A
        asked = self.recursors.ask(Question(aliases.target, kind))
        return asked.addCallback(self._completed, aliases, kind)

    def _forwarded(self, reply: Reply | None, request: Request) -> Found | Reply:
        """Return the reply as it is, unless its aliases lead to a name that serfd must resolve."""
        if reply is None:
            return SERVFAIL
        if request.kind in ADDRESSES:
            aliases = self._followed(reply, Aliases.at(request.name))
            if self.records.is_own(aliases.target):
                # The chain ends in serfd's domain, but the name in the question is not serfd's.
                return self.records.follow(aliases, request.kind)._replace(is_own=False)
        return reply

    def _completed(self, reply: Reply | None, aliases: Aliases, kind: Kind) -> Found:
        """Complete serfd's chain of aliases from a reply, taking only the records it leads to."""
        if reply is None:
            return SERVFAIL
        aliases = self._followed(reply, aliases)
        if aliases.is_too_long or self.records.is_own(aliases.target):
            return self.records.follow(aliases, kind)
        addresses = reply.addresses(aliases.target, kind).items()
        answers = [record(aliases.owner, kind, ttl, address) for address, ttl in addresses]
        return Found(Code(reply.code), Section.of(answers), aliases=aliases.records)

    def _followed(self, reply: Reply, aliases: Aliases) -> Aliases:
        """Add the reply's aliases, up to a name of serfd's: of these, a recursor knows nothing."""
        known = reply.aliases()
        while aliases.target in known:
            if aliases.is_too_long or self.records.is_own(aliases.target):
                break
            aliases = aliases.to(*known[aliases.target])
        return aliases
