"""`Drains`: begins and ends maintenance, and waits until the readers have applied that.

docs/spec/draining.md has the protocol.
"""

import logging
from collections.abc import Coroutine
from typing import Any

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from serfd.agent.drain.context import DrainContext
from serfd.agent.drain.values import DrainState, ShowProgress
from serfd.agent.drain.wait import DrainWait
from serfd.checks.verdict import one_line
from serfd.errors import CommandError, WireError
from serfd.gossip.questions import Question
from serfd.wire import drain_messages as wire
from serfd.wire.drain_messages import Apply, Count, Counted, Progress

WAITS_MAX = 512
"""Drains and returns that one node waits for at the same time."""
WAIT_TIME_MAX = 2 * 86_400.0
"""Seconds that a drain's timeout, its delay, or the time to be healthy may have."""

_log = logging.getLogger("serfd.services")


class Drains:
    """This node's waits, and its answers to those of other members."""

    def __init__(self, context: DrainContext) -> None:
        self._context = context
        self._waits: dict[int, DrainWait] = {}
        self._running: set[Deferred[DrainState]] = set()

    def drain(
        self, instance: str, *, reason: str, keep: int, force: bool, until_restart: bool,
        timeout: float, delay: float, progress: ShowProgress | None,
    ) -> Deferred[DrainState]:  # fmt: skip
        """See `ClusterAgent.drain`."""
        if keep < 0:
            raise ValueError(f"keep is {keep}, expected a number of instances")
        wait = self._new_wait(instance, timeout, delay, progress)
        work = wait.drain(reason, 0 if force else keep, force=force, until_restart=until_restart)
        return self._run(wait, work)

    def undrain(
        self, instance: str, *, healthy_for: float | None, timeout: float, delay: float,
        progress: ShowProgress | None,
    ) -> Deferred[DrainState]:  # fmt: skip
        """See `ClusterAgent.undrain`."""
        _check_seconds("healthy_for", healthy_for or 0)
        wait = self._new_wait(instance, timeout, delay, progress)
        return self._run(wait, wait.undrain(healthy_for))

    def stop(self) -> None:
        """End all waits."""
        for running in tuple(self._running):
            running.cancel()

    # Questions.

    def asked(self, question: Question) -> None:
        """Answer a member."""
        member, context = question.member, self._context
        answer: wire.Message | None = None
        match _decoded(member, question.payload):
            case Apply() as apply:
                answer = context.parts.readers.ask(
                    member, apply, lambda it: context.ask(member, it)
                )
            case Count(_, service):
                answer = context.count(service)
            case Progress() as progress:
                self._progressed(member, progress)
            case Counted() | None:
                pass
        context.parts.answer_member(question, b"" if answer is None else wire.encode(answer))

    def answered(self, question: Question, payload: bytes | None) -> None:
        """Pass an answer to the wait that has asked."""
        asked = wire.decode(question.payload)
        answer = _decoded(question.member, payload) if payload else None
        if isinstance(answer, Progress):
            self._progressed(question.member, answer)
        elif isinstance(asked, Count) and (wait := self._waits.get(asked.wait)) is not None:
            wait.counted(question.member, asked.service, answer)

    def _progressed(self, member: str, progress: Progress) -> None:
        """Take a reader's progress."""
        if (wait := self._waits.get(progress.wait)) is not None:
            wait.progressed(member, progress)

    # Steps.

    def _new_wait(
        self, instance: str, timeout: float, delay: float, progress: ShowProgress | None
    ) -> DrainWait:
        _check_seconds("timeout", timeout)
        _check_seconds("delay", delay)
        self._context.registry.check_exists(instance)
        if len(self._waits) >= WAITS_MAX:
            raise CommandError(f"this node waits for {WAITS_MAX} drains already: the limit")
        return DrainWait(self._context, instance, timeout, delay, progress)

    def _run(self, wait: DrainWait, work: Coroutine[Any, Any, DrainState]) -> Deferred[DrainState]:
        def ended(result: DrainState | Failure) -> DrainState | Failure:
            del self._waits[wait.number]
            self._running.discard(running)
            return result

        self._waits[wait.number] = wait
        self._running.add(running := Deferred.fromCoroutine(work))
        return running.addBoth(ended)


def _check_seconds(name: str, seconds: float) -> None:
    if not 0 <= seconds <= WAIT_TIME_MAX:
        raise ValueError(f"{name} is {seconds:g} s, expected between 0 s and two days")


def _decoded(member: str, payload: bytes) -> wire.Message | None:
    try:
        return wire.decode(payload)
    except WireError as error:
        _log.debug("ignoring %s: %s", one_line(member), error)
        return None
