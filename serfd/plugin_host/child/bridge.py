"""`Bridge`: one end of the calls between the daemon and a child. It has no socket.

Both ends can `tell` (call and forget) and `ask` (get a Deferred). Only the child can also block for
a result, with `call` and `get`.

A `Remote` releases its lent object when it is garbage collected. A child can lend only callables
and serfd's own objects.
"""

import logging
from collections import deque
from collections.abc import Callable, Iterator
from functools import partial
from itertools import count
from types import CoroutineType
from typing import Any
from weakref import WeakValueDictionary, ref

from twisted.internet.defer import Deferred, fail, succeed
from twisted.python.failure import Failure

from serfd.base.errors import ConfigError, InvalidTable, UnavailableError
from serfd.base.problems import Retraction
from serfd.plugin_host.child.codec import Codec

HELD_MAX = 100_000
"""The most objects, subscriptions and unfinished commands that one end keeps for the other."""

_TELL, _ASK, _CALL, _GET, _SETTLE, _CANCEL, _RELEASE = range(7)
"""The kinds of messages. The child waits for the reply to `_CALL` and `_GET`. `_SETTLE` brings the
result of a Deferred, `_CANCEL` cancels one, and `_RELEASE` gives back a lent object."""
_VALUE, _RAISED, _METHOD, _PENDING, _FAILED, _SUCCEEDED = range(6)
"""The kinds of replies; the last three stand for a Deferred."""
_ROOT = 1
"""The number of each end's root. Any other lent object has its `id` as its number."""

log = logging.getLogger("serfd.hooks.child")


class ChildGone(UnavailableError):
    """The plugin's process has ended; the message says how."""


class Bridge:
    """Lets the other end use `root`, and all objects that are sent to it."""

    def __init__(
        self,
        root: object,
        send: Callable[[bytes], None],
        exchange: Callable[[bytes], Any] | None = None,
    ) -> None:
        """In a child, `exchange` sends a message and returns the decoded reply."""
        self.codec = Codec(self._refer, self._resolve)
        self._send = send
        self._exchange = exchange
        self._lent: dict[int, tuple[object, int]] = {_ROOT: (root, 1)}
        """Objects by number, each with how often it was sent and not released."""
        self._proxies: WeakValueDictionary[int, Remote] = WeakValueDictionary()
        self.released: deque[tuple[ref[Remote], int, int]] = deque()
        """Each finalized `Remote`, its number and how often it was received, until that is sent."""
        self._call_ids = count()
        self._results_awaited_here: dict[int, Deferred[Any]] = {}
        self._work_awaited_there: dict[int, Deferred[Any]] = {}
        self._ends_of_subscriptions: dict[object, Callable[[], object]] = {}
        self._why_closed = ""
        self._posted = 0
        """The number of messages that this end has sent unasked."""
        self.other: Any = self._resolve(_ROOT)
        """The root of the other end."""

    def tell(self, target: Remote, name: str, /, *args: object, **kwargs: object) -> None:
        """Call a method of an object of the other end, without learning the result."""
        self._post([_TELL, 0, target._number, name, list(args), kwargs])

    def ask(self, target: Remote, name: str, /, *args: object) -> Deferred[Any]:
        """Like `tell`, but fires with the result. Fails with its error, or with ChildGone."""
        if self._why_closed:
            return fail(ChildGone(self._why_closed))
        call_id = next(self._call_ids)
        result = self._expect(call_id)
        self._post([_ASK, call_id, target._number, name, list(args), {}])
        return result

    def call(self, target: Remote, name: str, /, *args: object, **kwargs: object) -> Any:
        """Call a method in the daemon, and return or raise what it does."""
        return self._wait(_CALL, target, name, list(args), kwargs)

    def get(self, target: Remote, name: str) -> Any:
        """Return an attribute of an object in the daemon."""
        return self._wait(_GET, target, name, [], {})

    def receive(self, message: list[Any]) -> bytes | None:
        """Act on a decoded message; return the reply if the other end waits for one."""
        kind, call_id, *fields = message
        if kind == _SETTLE:
            outcome, value = fields
            result = self._results_awaited_here.pop(call_id, None)
            if result is not None:
                result.callback(value if outcome == _VALUE else Failure(value))
        elif kind == _CANCEL:
            work = self._work_awaited_there.pop(call_id, None)
            if work is not None:
                work.cancel()
        elif kind == _RELEASE:
            # Here `call_id` is the object's number, and `fields[0]` how often the other end has
            # received it. If it was sent more often, it is on its way there again, and stays lent.
            lent, times = self._lent.pop(call_id)
            if times > fields[0]:
                self._lent[call_id] = lent, times - fields[0]
        else:
            try:
                return self._answer(kind, call_id, *self._carry_out(kind, call_id, *fields))
            except Exception as error:  # noqa: BLE001 - the caller's to handle
                return self._answer(kind, call_id, _RAISED, _without_cause(error))
        return None

    def close(self, why: str, *, cancel: bool) -> None:
        """The other end is gone: end its subscriptions, and `cancel` its commands."""
        self._why_closed = why
        while self._ends_of_subscriptions:
            self._ends_of_subscriptions.popitem()[1]()
        while cancel and self._work_awaited_there:
            self._work_awaited_there.popitem()[1].cancel()
        while self._results_awaited_here:
            self._results_awaited_here.popitem()[1].errback(ChildGone(why))

    # Calls from this end.

    def _post(self, message: list[Any]) -> None:
        if not self._why_closed:
            self._posted += 1
            self._send(self.codec.pack(message))
            self._release()

    def _release(self) -> None:
        for _ in range(len(self.released)):
            try:
                remote, number, times = self.released.popleft()
            except IndexError:
                return  # another thread was faster
            # The garbage collector finalizes a whole cycle before it frees any part of it. So the
            # `finally` of a dropped coroutine may still use a proxy whose `__del__` has run.
            if remote() is None:
                self._send(self.codec.pack([_RELEASE, number, times]))
            else:
                self.released.append((remote, number, times))

    def _expect(self, call_id: int) -> Deferred[Any]:
        def cancel(_: object) -> None:
            del self._results_awaited_here[call_id]
            self._post([_CANCEL, call_id])

        result = self._results_awaited_here[call_id] = Deferred(cancel)
        return result

    def _wait(self, kind: int, target: Remote, name: str, *arguments: object) -> Any:
        assert self._exchange is not None
        self._release()
        call_id = next(self._call_ids)
        request = self.codec.pack([kind, call_id, target._number, name, *arguments])
        outcome, value = self._exchange(request)
        if outcome == _RAISED:
            raise value
        if outcome == _METHOD:
            return partial(self.call, target, name)
        if outcome == _PENDING:
            return self._expect(call_id)
        if outcome == _SUCCEEDED:
            return succeed(value)
        return fail(value) if outcome == _FAILED else value

    # Calls from the other end.

    def _carry_out(
        self, kind: int, call_id: int, target: int, name: str, args: list[Any], kwargs: Any
    ) -> tuple[int, object]:
        """Call or read an attribute of a lent object; return the reply's kind and value."""
        if (
            len(self._lent) + len(self._work_awaited_there) + len(self._ends_of_subscriptions)
            > HELD_MAX
        ):
            raise UnavailableError(f"more than {HELD_MAX} commands and subscriptions are open")
        found = getattr(self._lent[target][0], name)
        if kind == _GET:
            return (_METHOD, None) if callable(found) else (_VALUE, found)
        posted_before = self._posted
        result = found(*args, **kwargs)
        if result is None:
            return _VALUE, None
        if isinstance(result, CoroutineType):
            result = Deferred.fromCoroutine(result)
        if isinstance(result, Deferred) and kind != _TELL:
            may_overtake = kind == _CALL and self._posted == posted_before
            return self._follow(call_id, result, may_overtake=may_overtake)
        # A `Retraction` withdraws a report, such as a problem. A call that takes an object of the
        # other end, such as a listener, and returns a function is taken for a subscription, which
        # that function ends. `close` must call both kinds, unless the other end has done so through
        # the wrapper that it gets.
        if isinstance(result, Retraction) or (
            callable(result)
            and any(type(argument) is Remote for argument in (*args, *kwargs.values()))
        ):
            key = object()
            self._ends_of_subscriptions[key] = result
            return _VALUE, lambda: self._ends_of_subscriptions.pop(key, lambda: None)()
        return _VALUE, list(result) if isinstance(result, Iterator) else result

    def _follow(
        self, call_id: int, work: Deferred[Any], *, may_overtake: bool
    ) -> tuple[int, object]:
        """Return the first reply for a Deferred, and send its result when it fires.

        A failure that is there already is that reply, and with `may_overtake` a value too. Any
        other result follows as `_SETTLE`, and so arrives after all that the call has told the other
        end's listeners.
        """

        def ended(result: object) -> None:
            if self._work_awaited_there.pop(call_id, None) is None:
                return
            if isinstance(result, Failure) and reply:
                reply[:] = [(_FAILED, result.value)]
            elif isinstance(result, Failure):
                self._post([_SETTLE, call_id, _RAISED, result.value])
            elif reply and may_overtake:
                reply[:] = [(_SUCCEEDED, result)]
            else:
                self._post([_SETTLE, call_id, _VALUE, result])

        def report_unencodable(failure: Failure) -> None:
            self._post([_SETTLE, call_id, _RAISED, failure.value])

        # Once this method has returned, the list is empty: it is too late to change the first
        # reply.
        reply: list[tuple[int, object]] = [(_PENDING, None)]
        self._work_awaited_there[call_id] = work
        _ = work.addBoth(ended).addErrback(report_unencodable)
        return reply.pop()

    def _answer(self, kind: int, call_id: int, outcome: int, value: Any) -> bytes | None:
        if kind in (_CALL, _GET):
            return self.codec.pack([outcome, value])
        if kind == _ASK and outcome != _PENDING:
            self._post([_SETTLE, call_id, outcome, value])
        elif outcome == _RAISED:
            log.error("A call between the daemon and a plugin failed", exc_info=value)
        return None

    # Objects that are not copied. One that returns home has a negative number.

    def _refer(self, value: object) -> int:
        """Lend an object, and return the number under which it travels."""
        if isinstance(value, Remote) and value._bridge is self:
            return -value._number
        if self._exchange and not (callable(value) or type(value).__module__.startswith("serfd.")):
            raise TypeError(f"a {type(value).__name__} cannot be passed to the daemon")
        _, times = self._lent.get(id(value), (value, 0))
        self._lent[id(value)] = value, times + 1
        return id(value)

    def _resolve(self, number: int) -> object:
        """Return the object for a received number: a proxy, or one of this end's own."""
        if number < 0:
            return self._lent[-number][0]
        proxy = self._proxies.get(number)
        if proxy is None:
            proxy = self._proxies[number] = (Proxy if self._exchange else Remote)(self, number)
        proxy._times_received += 1
        return proxy


def _without_cause(error: Exception) -> Exception:
    """Return the error to send; a ConfigError that may end by itself becomes an UnavailableError.

    `may_pass` can depend on an error's cause, which is not sent, so the type has to say it.
    """
    if type(error) is ConfigError or isinstance(error, InvalidTable):
        return UnavailableError(str(error)) if error.may_pass else error
    return error


class Remote:
    """In the daemon, an object of a child. Calls return None at once."""

    def __init__(self, bridge: Bridge, number: int) -> None:
        self._bridge = bridge
        self._number = number
        self._times_received = 0

    def __del__(self) -> None:
        self._bridge.released.append((ref(self), self._number, self._times_received))

    def __call__(self, *args: object, **kwargs: object) -> Any:
        self._bridge.tell(self, "__call__", *args, **kwargs)

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_"):
            raise AttributeError(name)
        return self._attribute(name)

    def _attribute(self, name: str) -> Any:
        return partial(self._bridge.tell, self, name)


class Proxy(Remote):
    """In a child, an object of the daemon. Each use waits for the daemon."""

    def __call__(self, *args: object, **kwargs: object) -> Any:
        return self._bridge.call(self, "__call__", *args, **kwargs)

    def _attribute(self, name: str) -> Any:
        return self._bridge.get(self, name)
