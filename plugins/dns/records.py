"""`Records`: the records of every name in the served domains.

`Zone` finds the group behind a name. This module encodes its records for `Responder`.
"""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import KW_ONLY, dataclass
from typing import NamedTuple

from serfd.hooks import Instance

from .aliases import Aliases
from .messages import (
    EMPTY,
    ROOT,
    Code,
    Kind,
    Name,
    Section,
    decode_name,
    encode_labels,
    record,
    reference,
    soa,
    srv,
    txt,
)
from .zone import ALL_MEMBERS, Host, Zone, reverse_address

ADDRESSES = (Kind.A, Kind.AAAA)
SAME = reference(0)
"""A compression pointer to the question's name."""
_NS = encode_labels([b"ns"])
_HOSTMASTER = encode_labels([b"hostmaster"])
_LOOKUP_KINDS = ((b"node",), (b"service",), (b"tag",))


class Options(NamedTuple):
    """The settings for records."""

    domains: Sequence[Name]
    """The first one is in the answers to reverse look-ups."""
    datacenter: bytes
    """A label that may stand before the domain, or empty."""
    ttl: int
    addresses_max: int
    """The most addresses in one answer, or 0 for all. `Responder` applies this limit."""


class Found(NamedTuple):
    """The records of one name and type, for any question with that name."""

    code: Code
    answers: Section = EMPTY
    additional: Section = EMPTY
    authority: bytes = b""
    aliases: Sequence[bytes] = ()
    """The CNAME records before `answers`."""
    unfinished: Aliases | None = None
    """The chain of `aliases`, if it ends at a name that only a recursor can look up."""
    is_own: bool = True
    """Whether the question's name is one of serfd's."""


REFUSED = Found(Code.REFUSED)
SERVFAIL = Found(Code.SERVFAIL)


@dataclass(eq=False, repr=False)
class Records:
    """Encodes the records that are asked for."""

    zone: Zone
    options: Options
    _: KW_ONLY
    serial: Callable[[], int]
    """Returns the domain's version."""
    order: Callable[[Sequence[Host]], Sequence[Host]]
    """Puts the members of an answer in order."""

    def find(self, name: Name, kind: int) -> Found:
        """Return the records of a name in lower case; refuse names of other domains."""
        if domain := self._domain_of(name):
            return self._find(name[: -len(domain)], domain, kind)
        return self._reverse(name, kind) if name[-1:] == (b"arpa",) else REFUSED

    def is_own(self, name: Name) -> bool:
        """Whether a name is in one of the served domains."""
        return bool(self._domain_of(name))

    def follow(self, aliases: Aliases, kind: int) -> Found:
        """Return the addresses at the end of a chain of aliases, as far as serfd knows them."""
        if aliases.is_too_long:
            return SERVFAIL
        domain = self._domain_of(aliases.target)
        if not domain:
            return Found(Code.NOERROR, aliases=aliases.records, unfinished=aliases)
        group = self._group(aliases.target[: -len(domain)])
        if isinstance(group, Code):
            return Found(group, aliases=aliases.records)  # RFC 6604, 3
        return self._addresses(group, aliases, kind)

    def _domain_of(self, name: Name) -> Name:
        return next(
            (domain for domain in self.options.domains if name[-len(domain) :] == domain), ()
        )

    def _find(self, labels: Name, domain: Name, kind: int) -> Found:
        """Return the records of a name in a domain; `labels` come before the domain."""
        # A compression pointer to the domain, which is the end of the question's name.
        end = reference(len(encode_labels(labels)))
        authority = record(end, Kind.SOA, self.options.ttl, self._soa(end))
        if not labels and kind in (Kind.SOA, Kind.ANY):
            # Any change of a member changes the serial.
            self.zone.dependencies.add(ALL_MEMBERS)
            return Found(Code.NOERROR, Section.of([authority]))
        if not labels and kind == Kind.NS:
            return self._name_server()
        group = self._group(labels)
        if isinstance(group, Code):
            return Found(group, authority=authority if group == Code.NXDOMAIN else b"")
        if kind in ADDRESSES or kind == Kind.ANY:  # RFC 8482, 4.1
            found = self._addresses(group, Aliases.at(labels + domain), kind)
        else:
            answers, additional = self._of_group(group, kind, encode_labels(domain) + ROOT)
            found = Found(Code.NOERROR, Section.of(answers), Section.of(additional))
        is_empty = found.code != Code.SERVFAIL and not (found.answers.records or found.unfinished)
        return found._replace(authority=authority) if is_empty else found

    def _group(self, labels: Name) -> Sequence[Host] | Code:
        """Return the hosts behind the labels before a domain, or the code for a missing name."""
        # Remove the optional `DATACENTER` or `DATACENTER.dc` before the domain.
        if datacenter := self.options.datacenter:
            if labels[-1:] == (b"dc",) and datacenter != b"dc":
                labels = labels[:-1]
            if labels[-1:] == (datacenter,):
                labels = labels[:-1]
        group = self.zone.find(labels)
        if group is not None:
            return group
        # In a name such as `web.service.other`, the last label names another datacenter.
        if datacenter and labels[-2:-1] in _LOOKUP_KINDS and labels[-1:] not in _LOOKUP_KINDS:
            return Code.SERVFAIL  # as in Consul: that datacenter is out of reach
        return Code.NXDOMAIN

    def _addresses(self, group: Sequence[Host], aliases: Aliases, kind: int) -> Found:
        """Return a group's address records, or follow a CNAME to one of its host names.

        A CNAME must stand alone, so a host name counts only if no host has an IP address.
        """
        direct = [host for host in group if host.record_type in ADDRESSES]
        if group and not direct:
            target = self._target(self.order(group)[0], self._domain_of(aliases.target))
            return self.follow(aliases.to(target, self.options.ttl), kind)
        hosts = self.order([host for host in direct if kind in (host.record_type, Kind.ANY)])
        # Several members may share an address.
        answers = dict.fromkeys(self._address(aliases.owner, host) for host in hosts)
        return Found(Code.NOERROR, Section.of(answers), aliases=aliases.records)

    def _target(self, host: Host, domain: Name) -> Name:
        """Return the name to which an instance at a host name leads.

        A program on web1 often registers as `web1`. No resolver adds a domain to the target of a
        CNAME, so that name would lead nowhere: it stands for the member.
        """
        name = decode_name(host.address)
        if len(name) != 1:
            return name
        if members := self.zone.find((*name, b"node")):
            return decode_name(self.zone.name_of(members[0], encode_labels(domain) + ROOT))
        return name

    def _of_group(
        self, group: Sequence[Host], kind: int, domain: bytes
    ) -> tuple[Iterable[bytes], Iterable[bytes]]:
        """Return the answers and the additional records for a type other than an address."""
        ttl = self.options.ttl
        if kind == Kind.TXT:
            # Only members have TXT records, one for each tag. Instances have none.
            hosts = self.order([host for host in group if host.service is None])
            tags = [f"{tag}={value}" for host in hosts for tag, value in host.member.tags.items()]
            encoded = [tag.encode("utf-8", "surrogateescape") for tag in tags]
            return [record(SAME, Kind.TXT, ttl, txt(tag)) for tag in encoded], ()
        if kind == Kind.SRV:
            # Maps each SRV record to the address record of its target, or to b"" if it has none.
            pairs = {}
            for host in self.order(list(filter(_has_srv, group))):
                assert host.service is not None
                target = self.zone.name_of(host, domain)
                weight = Instance(host.member, host.service).weight
                content = srv(weight=weight, port=host.service.port, target=target)
                # Twisted's DNS client reads at most 1,000 compression pointers, so the address
                # record spells out the target's name.
                with_ip = self._host_with_ip(host)
                address = b"" if with_ip is None else self._address(target, with_ip)
                pairs[record(SAME, Kind.SRV, ttl, content)] = address
            return pairs, filter(None, pairs.values())
        return (), ()

    def _host_with_ip(self, host: Host) -> Host | None:
        """Return the host itself if it has an IP address, or else the member that it names."""
        if host.record_type in ADDRESSES:
            return host
        name = decode_name(host.address)
        domain = self._domain_of(name)
        # Only a member's name is looked up, since that of a service could take as long as this
        # whole answer. Three labels are searched, because `DATACENTER.dc` may follow `node`.
        if not domain or b"node" not in name[-len(domain) - 3 : -len(domain)]:
            return None
        group = self._group(name[: -len(domain)])
        if isinstance(group, Code) or len(group) != 1 or group[0].record_type not in ADDRESSES:
            return None
        return group[0]

    def _address(self, owner: bytes, host: Host) -> bytes:
        assert host.record_type is not None
        return record(owner, host.record_type, self.options.ttl, host.address)

    def _reverse_name(self, host: Host, domain: bytes) -> bytes:
        if host.service:
            name = host.service.name.lower()
            if self.zone.fits(name, "service"):
                return encode_labels([*name.encode().split(b"."), b"service"]) + domain
        return self.zone.name_of(host, domain)

    def _soa(self, end: bytes) -> bytes:
        return soa(_NS + end, _HOSTMASTER + end, serial=self.serial())

    def _name_server(self) -> Found:
        """Return this node as the domain's name server. The question's name is the domain."""
        answer = record(SAME, Kind.NS, self.options.ttl, _NS + SAME)
        hosts = self.zone.find((b"ns",)) or ()
        additional = [self._address(_NS + SAME, host) for host in hosts]
        return Found(Code.NOERROR, Section.of([answer]), Section.of(additional))

    def _reverse(self, name: Name, kind: int) -> Found:
        """Return the names of the members at an address; refuse other addresses.

        A resolver that asks several servers then tries the next one.
        """
        group = self.zone.at(reverse_address(name))
        if group is None:
            return REFUSED
        domain = encode_labels(self.options.domains[0]) + ROOT
        if kind in (Kind.PTR, Kind.ANY):
            names = [self._reverse_name(host, domain) for host in group]
            answers = [record(SAME, Kind.PTR, self.options.ttl, target) for target in names]
            return Found(Code.NOERROR, Section.of(dict.fromkeys(answers)))
        return Found(
            Code.NOERROR,
            authority=record(SAME, Kind.SOA, self.options.ttl, self._soa(domain)),
        )


def _has_srv(host: Host) -> bool:
    """Whether a host gets an SRV record; as in Consul, a declared service needs no port."""
    service = host.service
    # `member.services` lacks the instances that are only implied by tags.
    return service is not None and (service.port > 0 or service in host.member.services)
