"""Post events as JSON to a web address.

    [plugins.webhook]
    url = "https://alerts.example.org/serf"
    events = ["member-failed", "member-join", "user:deploy"]
    secret = "..."

The plugin retries a post for as long as the hook may take, and the hook does not finish before:
events that a durable plugin has not posted wait on disk. With `once`, one member reports each
event, instead of all.
"""

import hmac
import json
import math
import re
from base64 import b64encode
from collections import Counter, deque
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import nullcontext
from datetime import UTC, datetime
from itertools import compress, count
from random import Random
from typing import Annotated, Any, NamedTuple
from uuid import UUID

from twisted.internet.defer import TimeoutError
from twisted.internet.task import deferLater

from serfd.hooks import (
    Agent,
    Backlog,
    HttpReply,
    HttpTarget,
    Member,
    MemberEvent,
    Meta,
    Owners,
    Query,
    Seconds,
    Selection,
    Status,
    Struct,
    UserEvent,
    hookimpl,
)

MEMBER_EVENTS = ("member-join", "member-leave", "member-failed", "member-update", "member-reap")
BACKOFF_MIN, BACKOFF_MAX = Seconds(1.0), Seconds(60.0)
"""About how long to wait after a failed attempt; each pause is twice as long as the one before."""
USED_OF_HOOK = 0.95
"""The share of the hook's time to use: a hook that is cancelled cannot report what it gave up."""

SETTLED = Seconds(30.0)
"""A member is relied on to report once it has been alive for this long."""
TAKEOVER = Seconds(120.0)
"""Events that another member should report are kept at least this long, in case it fails."""
SERIES_MAX = Seconds(600.0)
"""Failures less than `SETTLED` apart count as one mass failure, for at most this long."""
CONFIRMATION = Seconds(5.0)
"""A reporter is asked this long after an event whether it has finished, and then again."""
QUESTIONS_RATE = 100
"""Questions per second that a reporter gets at most; members of a large cluster ask less often."""
SKIPPED_MAX = 16_384
"""Waiting events that are remembered as another member's; older ones are posted here too."""
LEFT_TO_OTHERS_MAX = 1024
"""Events kept in case another member fails; also, events taken over that wait to be posted."""

_TOKEN = re.compile(r"[!#$%&'*+.^_`|~0-9A-Za-z-]+")
_VALUE = re.compile(r"[\t -~]*")
_OWN_HEADERS = re.compile(
    "connection|content-length|content-type|host|idempotency-key|transfer-encoding|x-serfd-.*"
)


class Report(NamedTuple):
    """An event to be posted."""

    id: str
    time: float
    """Seconds since 1970."""
    event: str
    """`member-failed`, `user` …"""
    what: Sequence[Member] | UserEvent

    def __str__(self) -> str:
        """Describe the event for logs."""
        if isinstance(self.what, UserEvent):
            return f"user event {self.what.name!r}"
        names = [member.name for member in self.what]
        return f"{self.event} of {names[0]!r}" + f" and {len(names) - 1} more" * (len(names) > 1)

    def subjects(self) -> Sequence[object]:
        """Return a key for the user event or for each member, which merging does not change."""
        if isinstance(self.what, UserEvent):
            return [self.what]
        return [(self.event, each.name, each.since, *each.tags.items()) for each in self.what]

    def body(self, node: str) -> bytes:
        """Return the JSON to post. Bytes that are not valid UTF-8 become U+FFFD."""
        time = datetime.fromtimestamp(self.time, UTC).isoformat(timespec="milliseconds")
        fields: dict[str, Any] = {
            "id": self.id, "time": time.replace("+00:00", "Z"), "node": node, "event": self.event,
        }  # fmt: skip
        if isinstance(self.what, UserEvent):
            event = self.what
            fields |= {"name": event.name, "ltime": event.ltime}
            fields |= {"payload": b64encode(event.payload).decode(), "text": _text(event.payload)}
        else:
            fields["members"] = [
                {
                    "name": member.name,
                    "ip": member.ip,
                    "port": member.port,
                    "tags": dict(member.tags),
                    "status": member.status.text,
                }
                for member in self.what
            ]
        text = json.dumps(fields, ensure_ascii=False)
        return text.encode("utf-8", "surrogateescape").decode("utf-8", "replace").encode()


class Plugin:
    """Posts one event at a time, in the order of events."""

    class Settings(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
        """The table [plugins.webhook]."""

        url: str
        """The address, `https://` or `http://`, to post to; it may contain a user and password."""

        events: tuple[str, ...] = MEMBER_EVENTS
        """What is posted: `member-join` and so on, `user`, `user:NAME`, `*` for everything."""

        headers: Mapping[str, str] = {}
        """Additional headers of each request."""

        secret: str = ""
        """The key that signs each post; empty: posts are not signed."""

        timeout: Seconds = Seconds(10.0)
        """An attempt that takes longer has failed."""

        rate: Annotated[float, Meta(ge=0.1, le=1000)] = 10.0
        """Requests per second; after a pause, those of one second may be sent together."""

        verify: bool = True
        """Check the receiver's certificate."""

        ca_file: str = ""
        """Trusted certificate authorities, PEM; empty: those of the system."""

        once: bool = False
        """One member reports each event, instead of every member with this plugin."""

        once_tags: Mapping[str, str] = {}
        """With `once`, members with these tags report: a regular expression for the whole value."""

        def __post_init__(self) -> None:
            """Check the values that types cannot describe."""
            for item in self.events:
                if item not in (*MEMBER_EVENTS, "*", "user") and not item.startswith("user:"):
                    known = ", ".join((*MEMBER_EVENTS, "user", "user:NAME"))
                    raise ValueError(f"events contains {item!r}, expected {known} or *")
            for name, value in self.headers.items():
                if not _TOKEN.fullmatch(name) or _OWN_HEADERS.fullmatch(name.lower()):
                    raise ValueError(f"headers: {name!r} is not allowed")
                if not _VALUE.fullmatch(value):
                    raise ValueError(f"headers: the value of {name!r} must be printable ASCII")
            if self.timeout <= 0:
                raise ValueError("timeout must be longer than 0")
            try:
                Selection(tags=self.once_tags)
            except ValueError as error:
                raise ValueError(f"once_{error}") from None
            target(self)

    def __init__(self, agent: Agent, settings: Settings, rng: Random | None = None) -> None:
        self._agent = agent
        self._settings = settings
        self._rng = rng
        self._target = target(settings)
        self._bucket = Bucket(settings.rate)
        self._reporters = Reporters(agent, settings.once_tags)
        self._orphans: deque[Report] = deque()
        """Reports taken over from members that have failed or left."""
        self._skipped: Counter[object] = Counter()
        """The subjects in the mailbox that were another member's to report when they arrived."""
        self._not_before = -math.inf
        """Until when the receiver wants no request."""
        self._backlog: Backlog | None = None
        self._will_ask = False
        self._is_candidate = Selection(tags=settings.once_tags)
        self._has_reported = False
        if settings.once:
            agent.follow(self._arrived)

    @hookimpl
    def start(self) -> None:
        """Let other members ask for this one's progress, and continue after a reload."""
        kept = self._agent.take_over()
        if self._settings.once:
            self._backlog = Backlog(self._agent, self._answered)
            orphans, left = kept or ((), ())
            self._take_over([*map(Report._make, orphans), *self._reporters.resume(left)])

    @hookimpl
    def stop(self) -> None:
        """Take no more answers, and leave what may still have to be posted to a successor."""
        if self._backlog is not None:
            self._backlog.close()
            self._agent.hand_over(([*map(tuple, self._orphans)], self._reporters.kept()))

    @hookimpl
    async def member_join(self, members: Sequence[Member]) -> None:
        """Post joins."""
        await self._happened("member-join", members)

    @hookimpl
    async def member_leave(self, members: Sequence[Member]) -> None:
        """Post leaves."""
        await self._happened("member-leave", members)

    @hookimpl
    async def member_failed(self, members: Sequence[Member]) -> None:
        """Post failures."""
        await self._happened("member-failed", members)

    @hookimpl
    async def member_update(self, members: Sequence[Member]) -> None:
        """Post updates."""
        await self._happened("member-update", members)

    @hookimpl
    async def member_reap(self, members: Sequence[Member]) -> None:
        """Post reaped members."""
        await self._happened("member-reap", members)

    @hookimpl
    async def user_event(self, event: UserEvent) -> None:
        """Post the user event."""
        await self._happened("user", event)

    @hookimpl
    def events_lost(self, count: int) -> None:
        """Log the loss: nothing else reports it."""
        self._agent.logger.warning("%d user events were dropped and will not be posted", count)

    async def _happened(self, event: str, what: Sequence[Member] | UserEvent) -> None:
        report = self._report(event, what)
        if report is not None and self._settings.once:
            report = self._unskipped(report)
        if report is not None:
            await self._deliver(report)

    def _report(self, event: str, what: Sequence[Member] | UserEvent) -> Report | None:
        """Return the report of an event; None if such events are not posted."""
        name = what.name if isinstance(what, UserEvent) else ""
        if not {"*", event, f"{event}:", f"{event}:{name}"}.intersection(self._settings.events):
            return None
        identity = str(UUID(int=self._random.getrandbits(128), version=4))
        return Report(identity, self._agent.wall_clock(), event, what)

    @property
    def _random(self) -> Random:
        return self._rng or self._agent.random

    def _arrived(self, event: MemberEvent | UserEvent | Query) -> None:
        """Decide who reports an event. All members do so now: after a wait, their views differ."""
        if isinstance(event, Query):
            return
        if isinstance(event, UserEvent):
            report = self._report("user", event)
        else:
            report = self._report(event.name, event.members)
            if event.name in ("member-failed", "member-leave"):
                self._take_over(self._reporters.gone(event.members))
            elif event.name == "member-join":
                self._reporters.joined(event.members)
        if report is not None:
            own = self._reporters.own_part(report, besides=self._reporters.too_new(event))
            self._has_reported |= own is not None
            self._skipped.update({*report.subjects()} - {*(own.subjects() if own else ())})
            while len(self._skipped) > SKIPPED_MAX:
                del self._skipped[next(iter(self._skipped))]
            self._ask_later()

    def _ask_later(self) -> None:
        if not self._will_ask and self._reporters.unconfirmed():
            self._will_ask = True
            spread = sum(self._agent.status_counts().values()) / QUESTIONS_RATE
            self._agent.later(CONFIRMATION + self._random.uniform(0, spread), self._ask)

    def _ask(self) -> None:
        """Ask the reporters: one may restart, and lose its events, before anybody sees it fail."""
        self._will_ask = False
        if self._backlog is not None:
            self._backlog.ask(self._reporters.unconfirmed())
            self._ask_later()

    def _answered(self, reporter: str, intact: float, is_idle: bool) -> None:  # noqa: FBT001
        self._take_over(self._reporters.answered(reporter, intact, is_idle=is_idle))

    def _unskipped(self, report: Report) -> Report | None:
        """Return what was not left to another member; after a restart, that is all that waited."""
        is_own = []
        for subject in report.subjects():
            skips = self._skipped.pop(subject, 0)
            if skips > 1:
                self._skipped[subject] = skips - 1
            is_own.append(not skips)
        if not (self._has_reported or self._is_candidate(self._agent.me)):
            return None
        if isinstance(report.what, UserEvent):
            return report if is_own[0] else None
        members = list(compress(report.what, is_own))
        others = [member for member in members if member.name != self._agent.name]
        # The members that this node met before the plugin's start come with its own join.
        is_meeting = report.event == "member-join" and len(others) < len(members)
        return report._replace(what=others) if others and not is_meeting else None

    def _take_over(self, own: Sequence[Report]) -> None:
        """Post these reports one by one, beside the current events."""
        self._ask_later()
        is_idle = not self._orphans
        room = LEFT_TO_OTHERS_MAX - len(self._orphans)
        self._orphans.extend(own[:room])
        if dropped := own[room:]:
            self._agent.metrics.count("gave_up", len(dropped))
        if self._orphans and is_idle:
            self._agent.later(0, self._report_orphan)

    async def _report_orphan(self) -> None:
        try:
            await self._deliver(self._orphans[0])
        finally:
            self._orphans.popleft()
            if self._orphans:
                self._agent.later(0, self._report_orphan)

    async def _deliver(self, report: Report) -> None:
        with nullcontext() if self._backlog is None else self._backlog.working():
            await self._post(report)

    async def _post(self, report: Report) -> None:
        """Post the report until it is accepted or refused, or the hook's time is over."""
        clock, metrics, log = self._agent.reactor, self._agent.metrics, self._agent.logger
        deadline = clock.seconds() + USED_OF_HOOK * self._agent.hook_timeout
        body = report.body(self._agent.name)
        for attempts in count(1):
            if (asked := min(self._not_before, deadline) - clock.seconds()) > 0:
                await deferLater(clock, asked)
            await deferLater(clock, self._bucket.take(clock.seconds()))
            reply = await self._try(report, body, deadline - clock.seconds())
            if reply.is_accepted:
                metrics.count("posted")
                return
            metrics.count("failed")
            if reply.is_retryable:
                self._not_before = max(self._not_before, clock.seconds() + reply.pause)
            backoff = min(BACKOFF_MAX, BACKOFF_MIN * 2.0 ** min(attempts - 1, 10))
            pause = backoff * self._random.uniform(0.5, 1.0)
            left = deadline - clock.seconds()
            if 0 < left - self._settings.timeout < pause:
                pause = left - self._settings.timeout  # just in time for one more attempt
            if not reply.is_retryable or pause >= left:
                metrics.count("gave_up")
                log.error(
                    "Giving up %s, %s, after %d attempts: %s",
                    report, self._target.name, attempts, reply.problem,
                )  # fmt: skip
                self._agent.failed(f"gave up {report}: {reply.problem}")
                return
            log.warning(
                "Failed to post %s to %s, retrying in %.1f s: %s",
                report, self._target.name, max(pause, reply.pause), reply.problem,
            )  # fmt: skip
            await deferLater(clock, pause)

    async def _try(self, report: Report, body: bytes, left: float) -> HttpReply:
        clock = self._agent.reactor
        limit = min(left, self._settings.timeout)
        if self._not_before - clock.seconds() > max(0.0, left):
            return HttpReply("Retry-After is longer than hook_timeout allows")
        if limit <= 0:
            return HttpReply("no time left")
        headers = {"Idempotency-Key": report.id, **signature(self._settings.secret, body)}
        post = self._target.post(limit)
        started = clock.seconds()
        try:
            return await self._agent.in_thread(post.run, body, headers).addTimeout(limit, clock)
        except TimeoutError:
            return HttpReply(f"no answer within {limit:.1f} s")
        finally:
            post.abort()
            self._agent.metrics.sample("seconds", clock.seconds() - started)


def target(settings: Plugin.Settings) -> HttpTarget:
    """Return the address to post to. Raises ValueError, without showing the address."""
    return HttpTarget(
        settings.url,
        headers=settings.headers,
        verify=settings.verify,
        ca_file=settings.ca_file,
    )


def signature(secret: str, body: bytes) -> dict[str, str]:
    """Return the headers that prove the origin and time of a post to a receiver with the secret."""
    if not secret:
        return {}
    time = str(int(datetime.now(UTC).timestamp()))
    digest = hmac.new(secret.encode(), f"{time}.".encode() + body, "sha256").hexdigest()
    return {"X-Serfd-Timestamp": time, "X-Serfd-Signature": f"sha256={digest}"}


class Bucket:
    """A rate limit: after a pause, the requests of one second may be sent together."""

    def __init__(self, rate: float) -> None:
        self._interval = 1 / rate
        self._saved_max = max(rate - 1, 0.0) * self._interval
        self._next = -math.inf
        """The time of the next request if all were spaced evenly."""

    def take(self, now: float) -> float:
        """Reserve the next request and return the seconds to wait before it."""
        self._next = max(self._next, now - self._saved_max)
        wait = max(0.0, self._next - now)
        self._next += self._interval
        return wait


class Left(Struct):
    """A report that was left to another member."""

    at: float
    reporter: str
    report: Report
    besides: Collection[str]
    """The members that cannot report it."""
    is_confirmed: bool = False
    """Whether the reporter has had nothing left to post since then."""


class Reporters:
    """Decides which member reports an event: the one that owns it.

    The member that is first among all living members always sees itself first, whatever the others
    see; so an event is reported twice rather than never. Reports left to another member are kept
    for a while, in case that member fails.
    """

    def __init__(self, agent: Agent, tags: Mapping[str, str]) -> None:
        self._agent = agent
        self._owners = Owners(agent, tags=tags, settle=SETTLED)
        self._left: deque[Left] = deque(maxlen=LEFT_TO_OTHERS_MAX)
        self._joined: dict[str, float] = {}
        """This node's uptime when each living member joined."""
        self._first_failure = self._last_failure = -math.inf
        """Of the latest series, in seconds since 1970."""
        self._newest = 0, 0.0
        """The highest Lamport time of a user event, and this node's uptime when it came."""

    def joined(self, members: Sequence[Member]) -> None:
        """Members have joined."""
        self._joined |= {member.name: self._agent.uptime for member in members}

    def too_new(self, event: MemberEvent | UserEvent) -> Collection[str]:
        """Return the members that may have taken an event for a past one, if it comes late."""
        (ltime, at), now = self._newest, self._agent.uptime
        if not isinstance(event, UserEvent) or (event.ltime == ltime and now < at + CONFIRMATION):
            return ()
        if event.ltime > ltime:
            self._newest = event.ltime, now
            return ()
        since = max(CONFIRMATION, now - SERIES_MAX)
        return {name for name, joined in self._joined.items() if joined > since}

    def own_part(self, report: Report, *, besides: Collection[str] = ()) -> Report | None:
        """Return the part that this node reports, if any; the rest is left to others."""
        if isinstance(report.what, UserEvent):
            event = report.what
            key = _bytes(f"user\0{event.ltime}\0{event.name}\0") + event.payload
            parts = {self.first(key, about=besides): report}
        else:
            members: dict[str, list[Member]] = {}
            names = {*besides, *(member.name for member in report.what)}
            for member in report.what:
                first = self.first(_bytes(f"{report.event}\0{member.name}"), about=names)
                members.setdefault(first, []).append(member)
            parts = {first: report._replace(what=what) for first, what in members.items()}
        own = parts.pop(self._agent.name, None)
        parts.pop("", None)
        now = self._agent.reactor.seconds()
        while self._left and self._left[0].is_confirmed and self._left[0].at < now - TAKEOVER:
            self._left.popleft()
        self._left.extend(Left(now, first, part, besides) for first, part in parts.items())
        return own

    def unconfirmed(self) -> list[str]:
        """Return the members that may not have posted all that was left to them."""
        return sorted({each.reporter for each in self._left if not each.is_confirmed})

    def answered(self, reporter: str, intact: float, *, is_idle: bool) -> list[Report]:
        """A reporter has lost nothing for `intact` seconds; return what this node takes over."""
        lost_at = self._agent.wall_clock() - intact
        known_for = self._agent.uptime - self._joined.get(reporter, 0.0)
        has_restarted = intact < known_for - CONFIRMATION
        # In a mass failure, news can arrive so late that a newcomer has settled without knowing it.
        is_newer = self._joined.get(reporter, 0.0) > CONFIRMATION
        may_not_know = is_newer and self._first_failure < lost_at + SETTLED

        def is_lost(each: Left) -> bool:
            # A node that starts never learns of a member that is already suspected, or gone,
            # and takes an event that is still on its way to others for a past one.
            is_end = each.report.event in ("member-failed", "member-leave")
            unaware = (TAKEOVER if is_end else SETTLED) * has_restarted
            is_unknown = may_not_know and each.report.time < self._last_failure + SETTLED
            return not each.is_confirmed and (is_unknown or each.report.time < lost_at + unaware)

        own = self._inherit({reporter}, is_lost)
        arrived = self._agent.reactor.seconds() - CONFIRMATION
        for each in self._left:
            each.is_confirmed |= is_idle and each.reporter == reporter and each.at <= arrived
        return own

    def gone(self, members: Sequence[Member]) -> list[Report]:
        """Members have failed or left; return what this node takes over."""
        # A member that was about to fail may have been idle because it got no events.
        failed = {member.name for member in members if member.status is Status.FAILED}
        if failed:
            now = self._agent.wall_clock()
            first = self._first_failure if now < self._last_failure + SETTLED else now
            self._first_failure, self._last_failure = max(first, now - SERIES_MAX), now
        doubtful = self._agent.reactor.seconds() - TAKEOVER
        names = {member.name for member in members}
        for name in names:
            self._joined.pop(name, None)
        return self._inherit(
            names, lambda it: not it.is_confirmed or (it.reporter in failed and it.at >= doubtful)
        )

    def kept(self) -> list[Any]:
        """Return the reports that were left to others, as plain values for `resume`."""
        return [
            (it.at, it.reporter, tuple(it.report), list(it.besides), it.is_confirmed)
            for it in self._left
        ]

    def resume(self, kept: Sequence[Any]) -> list[Report]:
        """Continue after a reload; return what this node takes over from members that are gone."""
        self._left.extend(Left(at, who, Report(*it), *rest) for at, who, it, *rest in kept)
        members = filter(None, map(self._agent.member, {each.reporter for each in self._left}))
        return self.gone([it for it in members if it.status in (Status.FAILED, Status.LEFT)])

    def _inherit(self, reporters: Collection[str], is_lost: Callable[[Left], bool]) -> list[Report]:
        """Share out the lost reports of these members; return this node's part."""
        agent, orphans, kept = self._agent, list[Left](), list[Left]()
        for each in self._left:
            (orphans if each.reporter in reporters and is_lost(each) else kept).append(each)
        if not orphans:
            return []
        self._left = deque(kept, LEFT_TO_OTHERS_MAX)
        earliest = min(each.report.time for each in orphans) - SETTLED
        joined = {
            member.name: member.since
            for member in agent.members()
            if member.since is not None and member.since > earliest and member.name != agent.name
        }
        own = []
        for each in orphans:
            # A member that joined after an event has never seen it.
            late = {name for name, since in joined.items() if since > each.report.time - SETTLED}
            besides = {*late, *each.besides, each.reporter}
            if (part := self.own_part(each.report, besides=besides)) is not None:
                own.append(part)
        return own

    def first(self, event: bytes, *, about: Collection[str] = ()) -> str:
        """Return the member that reports an event; empty if no member can.

        Members that the event is `about` do not report it.
        """
        owner = self._owners.owner(event, besides=about)
        return "" if owner is None else owner.name


def _bytes(text: str) -> bytes:
    return text.encode("utf-8", "surrogateescape")


def _text(payload: bytes) -> str | None:
    try:
        return payload.decode()
    except UnicodeDecodeError:
        return None
