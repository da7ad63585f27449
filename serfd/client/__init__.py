"""A client for serfd and for Serf's agents, also packaged alone, as `serfd_client`.

This module has the blocking client; `aio` has the one for asyncio, and `tx` the one for Twisted.
serfctl imports this package too, and must start fast. So the modules that it does not need are
imported when a program first uses one of their names.
"""

from .errors import (
    CannotConnect,
    ConnectionClosed,
    NoAnswer,
    Refused,
    RpcError,
    SerfError,
    WrongToken,
)
from .tls_files import TlsFiles

TYPE_CHECKING = False
if TYPE_CHECKING:
    from .blocking import Client, Events, View, connect
    from .refusals import (
        AlreadyAnswered,
        AuthenticationRequired,
        DrainIncomplete,
        InvalidFilter,
        JoinFailed,
        KeyCommandFailed,
        LastInstance,
        Leaving,
        MonitorExists,
        QueryClosed,
        ReservedName,
        TooLong,
        UnknownLogLevel,
        UnsupportedCommand,
    )
    from .values import (
        Answer,
        Coordinate,
        Drain,
        Dropped,
        Event,
        Instance,
        Keys,
        Member,
        MemberEvent,
        Plugin,
        Query,
        Reconnected,
        Resource,
        Resources,
        UserEvent,
    )

__all__ = [
    "connect",
    "Client",
    "Events",
    "View",
    "TlsFiles",
    "Answer",
    "Coordinate",
    "Drain",
    "Dropped",
    "Event",
    "Instance",
    "Keys",
    "Member",
    "MemberEvent",
    "Plugin",
    "Query",
    "Reconnected",
    "Resource",
    "Resources",
    "UserEvent",
    "CannotConnect",
    "ConnectionClosed",
    "NoAnswer",
    "Refused",
    "RpcError",
    "SerfError",
    "WrongToken",
    "AlreadyAnswered",
    "AuthenticationRequired",
    "DrainIncomplete",
    "InvalidFilter",
    "JoinFailed",
    "KeyCommandFailed",
    "LastInstance",
    "Leaving",
    "MonitorExists",
    "QueryClosed",
    "ReservedName",
    "TooLong",
    "UnknownLogLevel",
    "UnsupportedCommand",
]


def __getattr__(name: str) -> object:
    """Import a public name at its first use."""
    if name not in __all__:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    from . import blocking, refusals, values

    home = next(module for module in (values, refusals, blocking) if hasattr(module, name))
    found: object = getattr(home, name)
    globals()[name] = found
    return found
