"""`Lookup`: asks the recursors one question, until one of them answers."""

from collections import deque
from collections.abc import Callable, Sequence
from typing import Any

from serfd.hooks import Address, Timer

from .exchange import Exchange
from .messages import Code
from .replies import Question, Reply

LOOKUP_TIME_MAX = 4
"""Seconds that the recursors have for a question; glibc and musl wait for 5."""
ASK_INTERVAL = 1.0
"""Seconds without a reply after which the next recursor is asked too, or the first one again."""

SILENT = "no reply"


class Lookup:
    """Asks in order. A slow recursor may still answer after the next one has been asked."""

    def __init__(
        self,
        reactor: Any,
        recursors: Sequence[Address],
        question: Question,
        ended: Callable[[Lookup], None],
    ) -> None:
        """`ended` is called once, unless `close` comes first; it may be during `start`."""
        self.question = question
        self.reply: Reply | None = None
        """The answer; None if no recursor has given one."""
        self.failures: dict[Address, str] = {}
        """Why recursors that were asked have not answered."""
        self._ended = ended
        self._exchanges = {
            recursor: Exchange(reactor, recursor, question, self._exchange_ended)
            for recursor in recursors
        }
        """The exchanges with the recursors that may still answer."""
        self._turns = deque(self._exchanges)
        self._last_asked = self._turns[0]
        self._deadline = Timer(reactor, self._end)
        self._interval = Timer(reactor, self._interval_over)

    def start(self) -> None:
        """Ask the first recursor."""
        self._deadline.set(LOOKUP_TIME_MAX)
        self._ask_next()

    def close(self) -> None:
        """Stop asking."""
        self._interval.cancel()
        self._deadline.cancel()
        for exchange in self._exchanges.values():
            exchange.close()

    def _ask_next(self) -> None:
        self._interval.set(ASK_INTERVAL)
        self._last_asked = recursor = self._turns[0]
        self._turns.rotate(-1)
        self._exchanges[recursor].ask()

    def _interval_over(self) -> None:
        self.failures[self._last_asked] = SILENT
        self._ask_next()

    def _exchange_ended(self, recursor: Address, result: Reply | str) -> None:
        del self._exchanges[recursor]
        self._turns.remove(recursor)
        if isinstance(result, Reply) and not result.is_error:
            self.reply = result
            self.failures.pop(recursor, None)
        else:
            self.failures[recursor] = result if isinstance(result, str) else _name_of(result.code)
        if self.reply is not None or not self._turns:
            self._end()
        elif recursor == self._last_asked:
            self._ask_next()

    def _end(self) -> None:
        self.close()
        self._ended(self)


def _name_of(code: int) -> str:
    return Code(code).name if code in list(Code) else f"error {code}"
