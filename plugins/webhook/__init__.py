"""Post events as JSON to a web address.

    [plugins.webhook]
    url = "https://alerts.example.org/serf"
    events = ["member-failed", "member-join", "user:deploy"]
    secret = "..."

The plugin retries a post for as long as the hook may take, and the hook does not finish before:
events that a durable plugin has not posted wait on disk. With `once`, one member reports each
event, instead of all.
"""

import re
from collections.abc import Mapping, Sequence
from typing import Annotated

from serfd.hooks import (
    Agent,
    HttpTarget,
    Member,
    Meta,
    RetryLater,
    Seconds,
    Selection,
    Struct,
    UserEvent,
    hookimpl,
)

from .once import Once
from .posting import Poster
from .reports import Report, new_id

MEMBER_EVENTS = ("member-join", "member-leave", "member-failed", "member-update", "member-reap")

_TOKEN = re.compile(r"[!#$%&'*+.^_`|~0-9A-Za-z-]+")
_VALUE = re.compile(r"[\t -~]*")
_OWN_HEADERS = re.compile(
    "connection|content-length|content-type|host|idempotency-key|transfer-encoding|x-serfd-.*"
)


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

    def __init__(self, agent: Agent, settings: Settings) -> None:
        self._agent = agent
        self._settings = settings
        self._poster = Poster(
            agent,
            target(settings),
            secret=settings.secret,
            timeout=settings.timeout,
            rate=settings.rate,
        )
        self._once: Once | None = None
        self._postponed: Report | None = None
        """The report whose event has gone back into the mailbox."""

    @hookimpl
    def start(self) -> None:
        """Begin to agree with the other members on who posts what."""
        if self._settings.once:
            self._once = Once(self._agent, self._poster, self._settings.once_tags, self._is_wanted)

    @hookimpl
    def stop(self) -> None:
        """Leave what may still have to be posted to a successor."""
        if self._once is not None:
            self._once.close()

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
        subjects = [what] if isinstance(what, UserEvent) else what
        if not self._is_wanted(event, subjects[0]):
            return
        if self._once is not None:
            await self._once.delivered(event, subjects)
            return
        report, self._postponed = self._postponed, None
        if report is None or (report.event, report.what) != (event, what):
            report = Report(new_id(self._agent), self._agent.wall_clock(), event, what)
        try:
            await self._poster.post(report, self._poster.deadline())
        except RetryLater:
            self._postponed = report
            raise

    def _is_wanted(self, event: str, subject: Member | UserEvent) -> bool:
        name = subject.name if isinstance(subject, UserEvent) else ""
        return not {"*", event, f"{event}:", f"{event}:{name}"}.isdisjoint(self._settings.events)


def target(settings: Plugin.Settings) -> HttpTarget:
    """Return the address to post to. Raises ValueError, without showing the address."""
    return HttpTarget(
        settings.url,
        headers=settings.headers,
        verify=settings.verify,
        ca_file=settings.ca_file,
    )
