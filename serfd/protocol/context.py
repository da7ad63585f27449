"""`Context`: all that a component of the protocol may use of the world outside it."""

import logging
from collections.abc import Callable
from copy import copy
from functools import partial
from random import Random

from serfd.base.bounded import Sizes
from serfd.base.errors import CommandError
from serfd.base.limits import LimitedLog, event_lines
from serfd.base.metrics import Metrics
from serfd.protocol.effects import Command, Effect, Finish, NonceSource, Notify
from serfd.protocol.timers import TimedCalls


class Log:
    """A logger that writes the lines that strangers can cause at a limited rate.

    A `kind` is one of a few fixed names in the code, never derived from a stranger's input.
    """

    __slots__ = (
        "_context",
        "_limited",
        "_member_lines",
        "debug",
        "error",
        "info",
        "log",
        "warning",
    )

    def __init__(self, log: logging.Logger, context: Context) -> None:
        self._context = context
        self._limited = LimitedLog(log)
        self._member_lines = event_lines(log)
        self.log = log.log
        self.debug = log.debug
        self.info = log.info
        self.warning = log.warning
        self.error = log.error

    def limited(self, level: int, kind: str, line: str, *args: object) -> None:
        """Log a line that a stranger can cause: at most one a second of each `kind`."""
        self._limited(level, kind, self._context.now, line, *args)

    def warn_limited(self, kind: str, line: str, *args: object) -> None:
        """Log a warning that a stranger can cause: at most one a second of each `kind`."""
        self.limited(logging.WARNING, kind, line, *args)

    def error_limited(self, kind: str, line: str, *args: object) -> None:
        """Log an error that a stranger can cause: at most one a second of each `kind`."""
        self.limited(logging.ERROR, kind, line, *args)

    def member(self, kind: str, line: str, *args: object) -> None:
        """Log what happened to a member, unless too many lines of this `kind` were logged."""
        self._member_lines(logging.INFO, kind, self._context.now, line, *args)


class Context:
    """The time, timers, randomness, effects, metrics, log and sizes of one layer of a node.

    Each layer has its own timers and its own log. `Node` sets the time of both layers together,
    and all the rest is shared by the whole node.
    """

    __slots__ = ("effects", "epoch", "log", "metrics", "nonce", "now", "rng", "sizes", "timers")

    def __init__(
        self,
        *,
        now: float,
        epoch: float,
        rng: Random,
        nonce: NonceSource,
        metrics: Metrics,
        log: logging.Logger,
    ) -> None:
        self.now = now
        """The time of the input being handled, in monotonic seconds."""
        self.epoch = epoch
        """The wall-clock time, in seconds since 1970, at which monotonic time was 0."""
        self.rng = rng
        self.nonce = nonce
        self.metrics = metrics
        self.log = Log(log, self)
        self.timers = TimedCalls()
        self.effects: list[Effect] = []
        """What the node wants done, in order. Components append; `Node` takes them out."""
        self.sizes = Sizes()

    def date(self) -> float:
        """Return `now` on the wall clock, in seconds since 1970; only for people."""
        return self.epoch + self.now

    def call_later[*Args](
        self, seconds: float, method: Callable[[*Args], None], *args: *Args
    ) -> None:
        """Make this call after so many seconds. If the call is set already, move it."""
        self.timers.set((method, args), self.now + seconds)

    def notify[*Args](self, listener: Callable[[*Args], None] | None, *args: *Args) -> None:
        """Have the driver call a function of the node's owner, unless the owner has set none."""
        if listener is not None:
            self.effects.append(Notify(partial(listener, *args)))

    def finish[T](self, command: Command[T], result: T | CommandError) -> None:
        """Report the result of a command to the node's owner."""
        self.effects.append(Finish(command, result))

    def for_layer(self, log: logging.Logger) -> Context:
        """Return the context for another layer of the same node."""
        other = copy(self)
        other.log = Log(log, other)
        other.timers = TimedCalls()
        return other
