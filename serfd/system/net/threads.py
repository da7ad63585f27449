"""Threads for work that blocks, in separate pools, so that what hangs in one delays no other.

serfd's own files have one pool, programs another, and each plugin has its own. Lookups of names use
none of them: see `serfd.system.net.system_resolver`.
"""

from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from contextvars import ContextVar
from functools import partial
from queue import SimpleQueue
from threading import Lock, Thread
from typing import Any, Protocol
from weakref import finalize

from twisted.internet.defer import Deferred, fail
from twisted.python.failure import Failure

from serfd.system.storage.writer import HANDED_OVER

POOL_SIZE = 32
"""The most threads in one pool. They are started when needed; further calls wait."""
FILES = "files"
"""The name of the pool for serfd's own files."""
PROGRAMS = "programs"
"""The name of the pool that looks up programs before they are started."""

CURRENT_POOL: ContextVar[str] = ContextVar("pool", default="")
"""The pool of the plugin whose code is running, for `asyncio.to_thread` and `deferToThread`, which
cannot be told. Empty outside of plugins."""


def pool_of(plugin: str) -> str:
    """Return the name of a plugin's pool, which is also part of the names of its threads."""
    return f"plugin {plugin}"


class Threads(Protocol):
    """`ThreadPools`, or its substitute in a simulated cluster."""

    def run[**P, T](
        self, pool: str, function: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs
    ) -> Deferred[T]:
        """Run a function in a thread of the named pool; fires with its result."""


class ThreadPools:
    """Pools by name. Their threads end when this object is collected, or with the process."""

    def __init__(self, reactor: Any) -> None:
        self._reactor = reactor
        self._executors = Executors()
        self._first_thread = _FirstThread()

    def run[**P, T](
        self, pool: str, function: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs
    ) -> Deferred[T]:
        """Run a function in a thread of the named pool; fires with its result."""
        is_own = pool in (FILES, PROGRAMS)
        call = partial(function, *args, **kwargs)
        result, work = for_a_thread(self._reactor, call, may_hand_over=is_own)
        try:
            if not (is_own and self._first_thread.take(work)):
                _ = self._executors.named(pool).submit(work)
        except RuntimeError:  # the system allows no more threads, or the process is ending
            return fail()
        return result


class _FirstThread:
    """Takes serfd's own work whenever it is idle. An executor costs more than a small write."""

    def __init__(self) -> None:
        self._queue: SimpleQueue[Callable[[], None] | None] = SimpleQueue()
        self._busy = Lock()
        self._has_started = False
        finalize(self, self._queue.put, None)

    def take(self, work: Callable[[], None]) -> bool:
        """Begin the work and return True, unless other work is under way. Raises RuntimeError."""
        if not self._has_started:
            Thread(target=_serve, args=(self._queue, self._busy), name=FILES, daemon=True).start()
            self._has_started = True
        is_taken = self._busy.acquire(blocking=False)
        if is_taken:
            self._queue.put(work)
        return is_taken


def _serve(queue: SimpleQueue[Callable[[], None] | None], busy: Lock) -> None:
    while (work := queue.get()) is not None:
        work()
        del work  # it must not keep its owner alive while this thread waits
        busy.release()


class Executors(ThreadPoolExecutor):
    """A default executor for asyncio, which passes each call to the `CURRENT_POOL`."""

    def __init__(self) -> None:
        super().__init__()
        self._by_name: dict[str, ThreadPoolExecutor] = {}

    def named(self, pool: str) -> ThreadPoolExecutor:
        """Return the pool of this name, which is created at its first use."""
        if pool not in self._by_name:
            self._by_name[pool] = ThreadPoolExecutor(POOL_SIZE, thread_name_prefix=pool)
        return self._by_name[pool]

    def submit[**P, T](self, fn: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> Future[T]:
        return self.named(CURRENT_POOL.get()).submit(fn, *args, **kwargs)


def for_a_thread[T](
    reactor: Any, function: Callable[[], T], *, may_hand_over: bool = False
) -> tuple[Deferred[T], Callable[[], None]]:
    """Return a Deferred for the result of `function`, and the callable that a thread must run.

    With `may_hand_over`, the result `HANDED_OVER` does not wake the reactor, and never fires.
    """
    result: Deferred[T] = Deferred()

    def work() -> None:
        outcome: T | Failure
        try:
            outcome = function()
        except BaseException:  # noqa: BLE001 - passed on
            outcome = Failure()
        if may_hand_over and outcome is HANDED_OVER:
            return
        with suppress(RuntimeError):  # an application has closed its asyncio loop meanwhile
            reactor.callFromThread(result.callback, outcome)

    return result, work
