"""What can go wrong for a client. Each message ends with what its user can do.

Names in backticks are parameters of the client. `serfctl` prints its own options instead.
"""

from __future__ import annotations

lazy from collections.abc import Callable
lazy from typing import Any

TOKEN_ADVICE = "The agent requires its rpc_auth: pass it with `auth`."


class SerfError(Exception):
    """The base class of all errors that a client raises deliberately."""

    def __init__(self, reason: str, advice: str = "") -> None:
        self.reason = reason
        """What went wrong: the agent's own words if it sent any."""
        self.advice = advice
        """What the user can do about it; may be empty."""
        super().__init__(reason, advice)

    def __str__(self) -> str:
        return f"{self.reason}\n{self.advice}" if self.advice else self.reason


class CannotConnect(SerfError):
    """No agent could be reached, or it did not let the client in."""


class WrongToken(CannotConnect):
    """The agent has another rpc_auth than the client."""


class RpcError(SerfError):
    """A request failed."""

    def __init__(
        self, reason: str, advice: str = "", *, body: dict[str, Any] | None = None
    ) -> None:
        super().__init__(reason, advice)
        self.body = body or {}
        """The body that came with the error; only key commands and `join` have one."""


class Refused(RpcError):
    """The agent has considered the command, and refused it or failed.

    `serfd.client.refusals` has a subclass for each case that a program may want to handle.
    """


class ConnectionClosed(RpcError):
    """The connection ended before the agent answered. The command may have been carried out."""

    def __init__(
        self, reason: str = "client closed", advice: str = "", *, body: dict[str, Any] | None = None
    ) -> None:
        super().__init__(reason, advice, body=body)


class NoAnswer(RpcError):
    """The agent was silent for longer than the client's time limit."""


def no_answer(address: str, command: str, limit: float) -> NoAnswer:
    """Return the error for an agent that has not answered `command` within `limit` seconds."""
    return NoAnswer(
        f"no answer from {address} to `{command}` within {limit:g} s",
        "The agent is busy, stopped or stuck. Its log says more; SIGQUIT makes it print what it is "
        "doing and exit. `timeout` sets the limit.",
    )


def parsed[T](read: Callable[..., T], *found: Any) -> T:
    """Return `read(*found)`, which takes apart what an agent sent.

    Raises RpcError if that does not have the expected shape.
    """
    try:
        return read(*found)
    except (ArithmeticError, AttributeError, LookupError, TypeError, ValueError) as error:
        raise RpcError(f"the agent's answer is not in Serf's format: {error}") from None
