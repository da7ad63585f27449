"""A client for serfd and for Serf's agents, also packaged alone, as `serfd_client`.

This module has the blocking client; `aio` has the one for asyncio, and `tx` the one for Twisted.
serfctl imports this package too, and must start fast. So the modules that it does not need are
imported when a program first uses one of their names.

Words:

    instance  one member's offer of a service
    reader    something that routes to instances, such as DNS or a load balancer's generated file
    drain     to take instances out of rotation, and wait until the readers have applied that
    resource  something that one member at a time runs, such as a floating IP. That *holder* needs
              the consent of a quorum of *voters*; a *witness* only votes.
    record    a message of a stream: an event, a line of the log, or an answer to a query. Each
              request has a number, its `Seq`, which its one reply and its records repeat.
    link      one connection to an agent
    session   the logic that all clients share, as coroutines: it logs in, keeps time limits, and
              opens a new link when one is lost. Its *driver* does the waiting and the I/O.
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
lazy from .blocking import Client, Events, View, connect
lazy from .refusals import (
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
lazy from .values import (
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
