"""`Listeners`: the functions that follow something in the agent."""

from collections.abc import Callable, Iterator


class Listeners[**P]:
    """Functions that are called in the order in which they were added.

    A listener may add and remove listeners; that takes effect from the next call of all.
    """

    def __init__(self) -> None:
        self._functions: dict[object, Callable[P, object]] = {}

    def __len__(self) -> int:
        return len(self._functions)

    def __iter__(self) -> Iterator[Callable[P, object]]:
        return iter(tuple(self._functions.values()))

    def add(
        self, listener: Callable[P, object], removed: Callable[[], object] = lambda: None
    ) -> Callable[[], None]:
        """Add a listener; return a function that removes it and calls `removed`, at most once."""

        def remove() -> None:
            if self._functions.pop(remove, None) is not None:
                removed()

        self._functions[remove] = listener
        return remove

    def call(self, /, *args: P.args, **kwargs: P.kwargs) -> None:
        """Call each listener with these arguments."""
        for listener in self:
            listener(*args, **kwargs)
