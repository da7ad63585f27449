"""`Announcer`: the events by which members tell each other, and `serfctl run`, of a deploy."""

from collections.abc import Sequence
from typing import Final

import msgspec
from msgspec.structs import replace

from serfd.hooks import Agent

from .messages import DONE, PROGRESS, Done, Gate, Progress

PROGRESS_MAX: Final = 400
"""Bytes of JSON in an event about a deploy, so that it fits into the default limit with its
signature."""


class Announcer:
    """Signs the reports about a deploy, and sends them to all members as user events."""

    def __init__(self, agent: Agent, gate: Gate) -> None:
        self._agent = agent
        self._gate = gate

    def roster(self, run: str, members: Sequence[str]) -> None:
        """Name the members of a run, in as many events as that takes."""
        part = empty = Progress(id=run, total=len(members))
        for name in members:
            more = replace(part, members=(*part.members, name))
            if part.members and not _fits(more):
                self._send(PROGRESS, part)
                more = replace(empty, members=(name,))
            part = more
        self._send(PROGRESS, part)

    def progress(self, progress: Progress) -> None:
        """Announce what a member is doing or how its part has ended, shortened to fit an event."""
        while len(text := progress.text) > 8 and not _fits(progress):
            progress = replace(progress, text=text[: len(text) * 7 // 8 - 1] + "…")
        self._send(PROGRESS, progress)

    def done(self, run: str, member: str, *, ok: bool) -> None:
        """Announce that a member's part has ended. With `ok` the deploy goes on, else it stops."""
        self._send(DONE, Done(id=run, node=member, ok=ok))

    def _send(self, name: str, message: Done | Progress) -> None:
        sent = self._agent.user_event(name, self._gate.seal(message), coalesce=False)
        _ = sent.addErrback(
            lambda why: self._agent.logger.warning("Failed to report on a deploy: %s", why.value)
        )


def _fits(progress: Progress) -> bool:
    return len(msgspec.json.encode(progress)) <= PROGRESS_MAX
