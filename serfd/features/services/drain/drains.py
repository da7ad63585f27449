"""`Drains`: begins and ends maintenance, and waits until the readers have applied that."""

from collections.abc import Coroutine
from functools import partial
from typing import Any

from msgspec import Struct
from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from serfd.agent.asking import NoAnswer
from serfd.base.errors import CommandError
from serfd.features.services.drain.context import DrainContext
from serfd.features.services.drain.drain_state import DrainState, ShowProgress
from serfd.features.services.drain.target import DrainTarget
from serfd.features.services.drain.wait import DrainWait
from serfd.features.services.withdrawals import Withdrawal, requested
from serfd.protocol.wire import drain_messages as wire
from serfd.protocol.wire.drain_messages import Apply, Count, Counted, Progress

WAITS_MAX = 512
"""Drains and returns that one node waits for at the same time."""
WAIT_TIME_MAX = 2 * 86_400.0
"""The highest allowed value of `timeout`, `delay` and `healthy_for`, in seconds."""


class Drains(Struct, eq=False):
    """Runs this node's drains and returns, and answers questions about those of other members."""

    _context: DrainContext
    _waits: dict[int, DrainWait] = {}
    _running: set[Deferred[DrainState]] = set()

    def drain(
        self,
        instance: str | Withdrawal,
        *,
        reason: str,
        keep: int,
        force: bool,
        until_restart: bool,
        timeout: float,
        delay: float,
        progress: ShowProgress | None,
        by: str = "",
        until_gone: bool = False,
    ) -> Deferred[DrainState]:
        """Begin maintenance; fires `delay` seconds after all readers have applied it.

        `ClusterAgent.drain` describes the arguments.
        """
        if keep < 0:
            raise ValueError(f"keep is {keep}, expected a number of instances")
        target = DrainTarget(self._context, instance)
        asked = target.own_withdrawal or requested(
            target.scope, reason, until_restart=until_restart, until_gone=until_gone, by=by
        )
        self._context.registry.check_withdrawal(asked)
        wait = self._new_wait(target, timeout, delay, progress)
        return self._run(wait, wait.drain(asked, 0 if force else keep, force=force))

    def undrain(
        self,
        instance: str | Withdrawal,
        *,
        healthy_for: float | None,
        timeout: float,
        delay: float,
        progress: ShowProgress | None,
    ) -> Deferred[DrainState]:
        """End maintenance when the checks pass, and wait until the readers have applied that.

        `ClusterAgent.undrain` describes the arguments.
        """
        _check_seconds("healthy_for", healthy_for or 0)
        wait = self._new_wait(DrainTarget(self._context, instance), timeout, delay, progress)
        return self._run(wait, wait.undrain(healthy_for))

    def stop(self) -> None:
        """End all waits."""
        for running in tuple(self._running):
            running.cancel()

    def reply(self, member: str, message: wire.Message | None) -> wire.Message | NoAnswer:
        """Return the answer to a member's question; `NoAnswer.ABSENT` if there is none to give.

        `Apply` asks this node, as a reader, to apply the member's drain or return. `Count` asks for
        its healthy instances of a service. `Progress` is a reader's news for this node's own waits.
        """
        match message:
            case Apply():
                # News is sent only once, because a copy could overtake later news.
                tell = partial(self._context.tell, member)
                return self._context.readers().ask(member, message, tell)
            case Count(_, service):
                return self._context.count(service)
            case Progress():
                for wait in self._waits.values():
                    wait.progressed(member, message)
            case Counted() | None:
                pass
        return NoAnswer.ABSENT

    # Steps.

    def _new_wait(
        self, target: DrainTarget, timeout: float, delay: float, progress: ShowProgress | None
    ) -> DrainWait:
        _check_seconds("timeout", timeout)
        _check_seconds("delay", delay)
        if len(self._waits) >= WAITS_MAX:
            raise CommandError(f"this node waits for {WAITS_MAX} drains already: the limit")
        return DrainWait(self._context, target, timeout, delay, progress)

    def _run(self, wait: DrainWait, work: Coroutine[Any, Any, DrainState]) -> Deferred[DrainState]:
        """Start `work`, and keep `wait` registered until that has ended, however it ends."""

        def ended(result: DrainState | Failure) -> DrainState | Failure:
            self._waits.pop(wait.number).close()
            self._running.discard(running)
            return result

        self._waits[wait.number] = wait
        running = Deferred.fromCoroutine(work)
        self._running.add(running)
        return running.addBoth(ended)


def _check_seconds(name: str, seconds: float) -> None:
    if not 0 <= seconds <= WAIT_TIME_MAX:
        raise ValueError(f"{name} is {seconds:g} s, expected between 0 s and two days")
