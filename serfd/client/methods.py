"""Shows `help` the real parameters of the methods that clients make from `commands`."""

from __future__ import annotations

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from inspect import Signature


def describe(method: Callable[..., object], request: Callable[..., object]) -> None:
    """Give a method the name, documentation and parameters of the request that it sends."""
    method.__name__, method.__qualname__ = request.__name__, f"Client.{request.__name__}"
    method.__doc__ = request.__doc__
    vars(method)["__wrapped__"] = _Parameters(request)


class _Parameters:
    """A signature that is built on demand, because importing `inspect` would slow every start."""

    def __init__(self, request: Callable[..., object]) -> None:
        self.__wrapped__ = request

    @property
    def __signature__(self) -> Signature:
        from inspect import Parameter, Signature, signature

        parameters = signature(self.__wrapped__).parameters.values()
        return Signature([Parameter("self", Parameter.POSITIONAL_ONLY), *parameters])
