"""The refusals of agents (spec/rpc 3) as types. Imported when the first one arrives."""

from __future__ import annotations

lazy from typing import Any

from .errors import TOKEN_ADVICE, Refused, RpcError


class AuthenticationRequired(RpcError):
    """The client has sent no token, and the agent requires one."""


class UnsupportedCommand(RpcError):
    """The agent does not know the command. It has closed the connection."""


class InvalidFilter(Refused):
    """The types of a stream are invalid."""


class UnknownLogLevel(Refused):
    """The level of a monitor is invalid."""


class MonitorExists(Refused):
    """The connection already has a monitor."""


class TooLong(Refused):
    """An event, a query, an answer or the agent's tags exceed a limit."""


class ReservedName(Refused):
    """Names that start with `_serf_` belong to Serf."""


class QueryClosed(Refused):
    """The query can no longer be answered."""


class AlreadyAnswered(Refused):
    """The agent has answered this query, maybe through a script, a plugin or another client."""


class Leaving(Refused):
    """The agent is leaving the cluster, or has left it."""


class JoinFailed(Refused):
    """None of the addresses answered."""


class KeyCommandFailed(Refused):
    """Some members refused a change of keys, or did not answer; `body` has their messages."""


class LastInstance(Refused):
    """A drain would leave a service too few healthy instances, so it has not begun."""


class DrainIncomplete(Refused):
    """`drain` or `undrain` has not finished; `body["waiting"]` has the members that it awaits."""


_BY_TEXT: tuple[tuple[str, type[RpcError], str], ...] = (
    ("Authentication required", AuthenticationRequired, TOKEN_ADVICE),
    (
        "Unsupported command",
        UnsupportedCommand,
        "The agent does not know this command: it is not serfd, or another version of it.",
    ),
    (
        "Invalid event filter",
        InvalidFilter,
        "Expected a list without spaces, such as member-join,user:deploy,query.",
    ),
    ("Unknown log level", UnknownLogLevel, "Expected trace, debug, info, warn or err."),
    ("Monitor already exists", MonitorExists, "Stop the other monitor, or open another client."),
    ("response already sent", AlreadyAnswered, "Only the first answer of an agent counts."),
    ("No pending queries matching ID", QueryClosed, "Answer before the query's timeout."),
    ("response is past the deadline", QueryClosed, "Answer before the query's timeout."),
    ("exceeds", TooLong, "Shorten it, or send only where the data can be found."),
    ("'_serf_' prefix", ReservedName, "Choose another name."),
    ("Leave already in progress", Leaving, "Wait until the agent has stopped."),
    ("after Leave or Shutdown", Leaving, "Start the agent again."),
)
"""Part of the agent's text, the error's type, and advice. The first match counts."""


def refusal(command: str, text: str, body: dict[str, Any]) -> RpcError:
    """Return the error for a reply to `command` whose header has the error `text`."""
    # Only an agent that has carried out the command sends a body.
    if body and command == "join":
        return JoinFailed(
            text, "Expected the gossip address of at least one running member.", body=body
        )
    if body and command.endswith(("-key", "-keys")):
        messages = body.get("Messages")
        said = messages.items() if isinstance(messages, dict) else ()
        advice = "\n".join(f"{name}: {message}" for name, message in said)
        return KeyCommandFailed(text, advice, body=body)
    for part, kind, advice in _BY_TEXT:
        if part in text:
            return kind(text, advice, body=body)
    return Refused(text, body=body)
