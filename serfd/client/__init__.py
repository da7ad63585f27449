"""A client for serfd and for Serf's agents, also published alone, as `serfd_client`.

This module has the blocking client; `aio` has the one for asyncio, and `tx` the one for Twisted.
Names are imported when they are first used, since serfctl imports this package and needs few.
"""

from __future__ import annotations

TYPE_CHECKING = False
if TYPE_CHECKING:
    from .blocking import Client as Client
    from .blocking import Events as Events
    from .blocking import View as View
    from .blocking import connect as connect
    from .errors import CannotConnect as CannotConnect
    from .errors import ConnectionClosed as ConnectionClosed
    from .errors import NoAnswer as NoAnswer
    from .errors import Refused as Refused
    from .errors import RpcError as RpcError
    from .errors import SerfError as SerfError
    from .errors import WrongToken as WrongToken
    from .refusals import AlreadyAnswered as AlreadyAnswered
    from .refusals import AuthenticationRequired as AuthenticationRequired
    from .refusals import InvalidFilter as InvalidFilter
    from .refusals import JoinFailed as JoinFailed
    from .refusals import KeyCommandFailed as KeyCommandFailed
    from .refusals import Leaving as Leaving
    from .refusals import MonitorExists as MonitorExists
    from .refusals import QueryClosed as QueryClosed
    from .refusals import ReservedName as ReservedName
    from .refusals import TooLong as TooLong
    from .refusals import UnknownLogLevel as UnknownLogLevel
    from .refusals import UnsupportedCommand as UnsupportedCommand
    from .tls_files import TlsFiles as TlsFiles
    from .values import Answer as Answer
    from .values import Coordinate as Coordinate
    from .values import Dropped as Dropped
    from .values import Event as Event
    from .values import Instance as Instance
    from .values import Keys as Keys
    from .values import Member as Member
    from .values import MemberEvent as MemberEvent
    from .values import Plugin as Plugin
    from .values import Query as Query
    from .values import Reconnected as Reconnected
    from .values import UserEvent as UserEvent

_HOMES = {
    "blocking": "Client Events View connect",
    "tls_files": "TlsFiles",
    "errors": "CannotConnect ConnectionClosed NoAnswer Refused RpcError SerfError WrongToken",
    "refusals": (
        "AlreadyAnswered AuthenticationRequired InvalidFilter JoinFailed KeyCommandFailed Leaving "
        "MonitorExists QueryClosed ReservedName TooLong UnknownLogLevel UnsupportedCommand"
    ),
    "values": (
        "Answer Coordinate Dropped Event Instance Keys Member MemberEvent Plugin Query "
        "Reconnected UserEvent"
    ),
}
"""The names above, by the module that defines them."""


def __getattr__(name: str) -> object:
    """Import `name` from the module that defines it."""
    for module, names in _HOMES.items():
        if name in names.split():
            found: object = getattr(__import__(f"{__name__}.{module}", fromlist=[name]), name)
            globals()[name] = found
            return found
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
