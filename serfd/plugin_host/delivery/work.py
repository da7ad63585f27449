"""`Work`: how a bundled plugin does more for an event than a hook's return can say.

A script outlasts its hook, and a post may wait for other members. So such a hook *takes* its row:
the lane then waits for the work, without a time limit, and the work stores its progress in the
row's records. It gets those back if the event comes again, even after a restart.

The work is a coroutine that returns its ending, so no path through it can forget to end the row:

| it returns | if |
|---|---|
| `Finished` | it is over, and has not failed |
| `WorkFailed` | it has failed, for good or until a repeat |
| `Left` | the plugin's next instance must go on with it |
| `Continued` | it goes on while later events come, and will have one of the endings above |

This module runs where the plugin does. In a process of its own, the link and the row are proxies.
"""

import logging
from collections.abc import Awaitable, Callable
from typing import NamedTuple

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from serfd.agent.fate import NO_RUNS, Runs
from serfd.plugin_host.delivery.endings import Ongoing, WorkEnding
from serfd.system.tasks import Tasks
lazy from serfd.plugin_host.delivery.taken_row import TakenRow
lazy from serfd.plugin_host.delivery.work_link import WorkLink

log = logging.getLogger("serfd.hooks.runner")


class Continued(NamedTuple):
    """The work goes on outside its lane, until `rest` fires."""

    awaited: str
    """For people: what it waits for."""
    rest: Deferred[WorkEnding]


type Steps = Callable[[TakenRow], Awaitable[WorkEnding | Continued]]


class Work:
    """Takes the row of the hook in which it is made, and ends it with what the work returns."""

    def __init__(self, link: "WorkLink", lane: str) -> None:
        """Only look at the row in this kind of lane. If no work follows, the hook ends it."""
        self._link = link
        self._lane = lane
        self.row = link.peek(lane)

    async def do_in_hook(self, steps: Steps) -> None:
        """Do the work. If it raises, so must the hook, whose failure then ends the attempt."""
        taken = self._link.take(self._lane, NO_RUNS)
        _end(taken, await steps(taken))

    def start(
        self,
        steps: Steps,
        runs: Runs,
        *,
        after_bug: Callable[[], WorkEnding],
        tasks: Tasks,
        what: str,
    ) -> None:
        """Begin work that may outlast its hook. If it raises, `after_bug` returns its ending.

        `runs` are the row's first records. The work is one of `tasks`, whose log calls it `what`.
        """
        taken = self._link.take(self._lane, runs)

        async def carry_out() -> None:
            try:
                ending = await steps(taken)
            except Exception:
                taken.end(after_bug())
                raise
            _end(taken, ending)

        _ = tasks.start(carry_out(), what)


def _end(taken: "TakenRow", ending: WorkEnding | Continued) -> None:
    if isinstance(ending, Continued):
        taken.end(Ongoing(ending.awaited))
        _ = ending.rest.addCallback(taken.end).addErrback(_log_bug)
    else:
        taken.end(ending)


def _log_bug(failure: Failure) -> None:
    log.error("internal error in the delivery of an event", extra={"details": failure})
