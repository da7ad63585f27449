"""A reader that waits for values, under Twisted and under asyncio."""

import asyncio
from collections import deque

import pytest
from twisted.internet.defer import CancelledError, Deferred

from serfd.agent.answers import Arrivals, Wait, as_deferred


class Numbers(Arrivals[int]):
    def __init__(self, wait: Wait = as_deferred) -> None:
        super().__init__(wait)
        self.numbers: deque[int] = deque()

    def put(self, number: int) -> None:
        self.numbers.append(number)
        self._wake()

    def end(self, why: Exception) -> None:
        self._end = why
        self._wake()

    def _take(self) -> int | None:
        return self.numbers.popleft() if self.numbers else None


def test_the_reader_gets_each_value_and_then_the_end() -> None:
    numbers = Numbers()
    read: list[int] = []
    ended: list[object] = []

    async def reads() -> None:
        async for number in numbers:
            read.append(number)

    numbers.put(1)
    _ = Deferred.fromCoroutine(reads()).addBoth(ended.append)
    numbers.put(2)
    assert (read, ended) == ([1, 2], [])
    numbers.end(StopAsyncIteration())
    assert ended == [None]


def test_an_error_ends_the_loop_after_the_last_value() -> None:
    numbers = Numbers()
    numbers.put(1)
    numbers.end(ZeroDivisionError("why"))
    assert Deferred.fromCoroutine(numbers.__anext__()).result == 1
    why: list[str] = []
    failed = Deferred.fromCoroutine(numbers.__anext__())
    failed.addErrback(lambda failure: why.append(repr(failure.value)))
    assert why == ["ZeroDivisionError('why')"]


def test_a_second_reader_at_the_same_time_is_refused() -> None:
    numbers = Numbers()
    first = Deferred.fromCoroutine(numbers.__anext__())
    refused: list[str] = []
    second = Deferred.fromCoroutine(numbers.__anext__())
    second.addErrback(lambda failure: refused.append(failure.getErrorMessage()))
    assert refused == ["another coroutine is already reading here"]
    numbers.put(1)
    assert first.result == 1


def test_a_reader_that_is_cancelled_loses_nothing() -> None:
    numbers = Numbers()
    reading = Deferred.fromCoroutine(numbers.__anext__())
    reading.addErrback(lambda failure: failure.trap(CancelledError))
    reading.cancel()
    numbers.put(1)
    assert Deferred.fromCoroutine(numbers.__anext__()).result == 1


@pytest.mark.parametrize("arrives", ["before", "after"])
def test_a_task_that_is_cancelled_loses_nothing_even_if_a_value_has_just_arrived(arrives) -> None:
    async def scenario() -> None:
        loop = asyncio.get_running_loop()
        numbers = Numbers(lambda arrival: arrival.asFuture(loop))
        reading = asyncio.create_task(anext(numbers))
        await asyncio.sleep(0)
        if arrives == "before":
            numbers.put(1)
        reading.cancel()
        if arrives == "after":
            numbers.put(1)
        with pytest.raises(asyncio.CancelledError):
            await reading
        assert await anext(numbers) == 1

    asyncio.run(scenario())
