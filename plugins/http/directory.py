"""`/v1/members`: which members a client selects, and the answer with its paging and sorting."""

import math
from bisect import bisect_right
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Any, NamedTuple

from msgspec import UNSET, structs

from serfd.hooks import Agent, HttpAnswer, Member, Selection

from .assets import not_modified_or
from .encoding import CURRENT, JSON, json_of, member_json
from .listings import WAIT_TIME_MAX, Listing, Listings, Response, json_list
from .models import MemberJson
from .router import Call, Refused, seconds_of

FIELDS = MemberJson.__struct_fields__
STEADY = tuple(name for name in FIELDS if name not in ("rtt_ms", "coordinate"))
"""The fields that a list has by default; the others change all the time."""

SELECTING = {
    "name": "a regular expression for the whole name",
    "status": "one or more statuses, separated by commas: alive, leaving, left, failed",
    "tag": "TAG:PATTERN, a regular expression for the tag's whole value; may be repeated",
    "exclude": "TAG=VALUE: leave out members with this tag; may be repeated, or empty",
}
LISTING = SELECTING | {
    "near": "sort by the round trip from this member, by default this node; adds `rtt_ms`",
    "fields": f"the fields of each member, separated by commas: {', '.join(FIELDS)}",
    "limit": "list at most this many members; `next` in the answer is the `after` for the rest",
    "after": "list only members whose names come after this one",
    "index": "the `index` of an earlier answer: wait until the list is different",
    "wait": "how long to wait, such as 30s; at most 10m",
}

_ALL = Selection()


class Page(NamedTuple):
    """The part of a list that a client wants, and its form."""

    near: str | None = None
    """Sort by the round trip from this member."""
    fields: tuple[str, ...] = ()
    """Empty: `STEADY`."""
    limit: int = 0
    """0: all."""
    after: str = ""

    @property
    def is_steady(self) -> bool:
        """Whether the page is the same as long as no member changes."""
        return self.near is None and set(self.fields) <= set(STEADY)


@dataclass(eq=False, repr=False)
class Directory:
    """The members as JSON."""

    agent: Agent
    listings: Listings
    epoch: str
    """Differs in each run of the plugin, so that an earlier run's index never fits."""

    def members(self, call: Call) -> Response:
        """Return the selected members, immediately or when they differ from the client's list."""
        wanted, page = (selection(call), _page(call)) if call.options else (_ALL, Page())
        # Only steady fields are cached. `_encode` builds any other page anew for each request.
        fields = page.fields if page.is_steady else ()

        def respond(listing: Listing) -> HttpAnswer:
            version, body = self._encode(listing, page)
            tag = {"ETag": f'"{version}"'} if page.is_steady else {}
            return not_modified_or(call.request, HttpAnswer(200, JSON, body, {**CURRENT, **tag}))

        index = call.option("index")
        return self.listings.answer(
            (wanted, fields),
            lambda: _listing(wanted, fields),
            respond,
            is_known=lambda listing: self._cut(listing, page)[0] == index,
            seconds=seconds_of(call.option("wait", "0s"), WAIT_TIME_MAX) if index else 0,
        )

    def snapshot(self, respond: Callable[[bytes], HttpAnswer]) -> Response:
        """Respond with the list of all members."""
        return self.listings.answer(
            (_ALL, ()), _listing, lambda listing: respond(self._encode(listing, Page())[1].strip())
        )

    def describe(self, member: Member, near: str = "") -> MemberJson:
        """Return everything about a member; `near` is by default this node."""
        rtt = self.rtt(member.name, near)
        coordinate = self.agent.coordinate(member.name)
        return structs.replace(
            member_json(member),
            rtt_ms=UNSET if rtt is None else rtt,
            coordinate=UNSET if coordinate is None else coordinate._asdict(),
        )

    def rtt(self, name: str, other: str = "") -> float | None:
        """Return the estimated round trip between two members in milliseconds, if it is known."""
        if name == (other or self.agent.name):
            return 0.0  # coordinates alone would say more than 0, and others could seem nearer
        rtt = self.agent.rtt(name, other)
        return None if rtt is None else round(rtt * 1000, 3)

    def nearest(self, names: Iterable[str], near: str) -> list[str]:
        """Sort members by their round trip from another; unknown ones come last."""

        def distance(name: str) -> float:
            milliseconds = self.rtt(name, near)
            return math.inf if milliseconds is None else milliseconds

        return sorted(names, key=distance)

    def _cut(self, listing: Listing, page: Page) -> tuple[str, bytes, Iterable[str], bytes]:
        """Return a page's version, its field `next`, its names, and its members as JSON."""
        more = b""
        body = listing.body
        names: Iterable[str] = listing.parts
        if page.after or page.limit:
            rest = sorted(names)
            del rest[: bisect_right(rest, page.after)]
            names = rest[: page.limit or None]
            more = b',"next":' + json_of(names[-1]) if len(names) < len(rest) else b""
            body = json_list([listing.parts[name] for name in names])
        # Python's hash of bytes has 64 bits, and clients cannot predict it.
        return (
            f"{self.epoch}-{hash((len(listing.parts), more, body)) % 2**64:x}",
            more,
            names,
            body,
        )

    def _encode(self, listing: Listing, page: Page) -> tuple[str, bytes]:
        version, more, names, body = self._cut(listing, page)
        if not page.is_steady:
            near = page.near or ""
            fields = page.fields or (*STEADY, "rtt_ms")
            names = sorted(names) if page.near is None else self.nearest(sorted(names), near)
            members = filter(None, map(self.agent.member, names))
            body = json_of([_only(fields, self.describe(member, near)) for member in members])
        head = b'{"index":"%s","total":%d%s' % (version.encode(), len(listing.parts), more)
        return version, b"".join((head, b',"members":', body, b"}\n"))


def member_named(agent: Agent, name: str) -> Member:
    """Return a member. Raises Refused."""
    member = agent.member(name)
    if member is not None:
        return member
    if any(missing.name == name for missing in agent.missing_members()):
        raise Refused(404, f"{name!r} is missing, and no longer listed", hint="see /v1/cluster")
    raise Refused(404, f"there is no member {name!r}")


def selection(call: Call, *, status: str = "", exclude: Iterable[str] = ()) -> Selection:
    """Return the selection that a request describes, with these defaults. Raises Refused."""
    tags = call.options.get("tag", ())
    if wrong := [text for text in tags if ":" not in text]:
        raise Refused(400, f"tag is {wrong[0]!r}, expected TAG:PATTERN like role:web")
    try:
        return Selection(
            name=call.option("name"),
            statuses=filter(None, call.option("status", status).split(",")),
            tags=[text.partition(":")[::2] for text in tags],
            exclude=filter(None, call.options.get("exclude", exclude)),
        )
    except ValueError as error:
        raise Refused(400, str(error)) from None


def _page(call: Call) -> Page:
    fields = tuple(filter(None, call.option("fields").split(",")))
    if missing := set(fields) - set(FIELDS):
        raise Refused(400, f"unknown field {min(missing)!r}", hint=f"there are {', '.join(FIELDS)}")
    limit = call.number("limit", 0)
    near = call.option("near") if "near" in call.options else None
    if near is not None and (limit or "after" in call.options):
        raise Refused(400, "near excludes limit and after, which need the order of names")
    return Page(near, fields, limit, call.option("after"))


def _listing(wanted: Selection = _ALL, fields: tuple[str, ...] = ()) -> Listing:
    def encode(member: Member) -> bytes:
        return json_of(_only(fields, member_json(member))) if wanted(member) else b""

    # The whole list is always served, because operators need it most when the node is cut off.
    return Listing(encode, needs_trust=wanted != _ALL)


def _only(fields: tuple[str, ...], member: MemberJson) -> Any:
    if not fields:
        return member
    shown = {}
    for name in fields:
        value = getattr(member, name)
        if value is not UNSET:
            shown[name] = value
    return shown
