"""The RPC commands on this node's instances. `serfd.rpc.commands` says how one is written.

An empty `instance` means the whole node. A client sends its user name as `claimed`, and
`session.author` checks it.
"""

from collections.abc import Mapping
from functools import partial
from typing import Final

import msgspec

from serfd.base.problems import printable
from serfd.features.services.registry import Registry
from serfd.rpc.commands import (
    RpcCommand,
    RpcSession,
    argument_errors,
)
from serfd.rpc.messages import (
    Fields,
    boolean,
    octets,
    string,
)
from serfd.rpc.rights import Right

AUTHOR_LENGTH_MAX: Final = 64
"""The most characters that are kept of the name of a user who begins a maintenance."""

LASTING = False
UNTIL_GONE = True
"""The values of `until_gone` that commands bind: whether maintenance ends with its instance."""

_REPORT: Final[Fields] = (("ID", string), ("Status", string), ("Note", string))
_MAINTENANCE: Final[Fields] = (
    ("ID", string),
    ("Enable", boolean),
    ("Reason", string),
    ("By", string),
)
_UNTIL_RESTART: Final[Fields] = (("ID", string), ("Reason", string), ("By", string))
_WITHDRAWAL: Final[Fields] = (
    ("ID", string),
    ("Reason", string),
    ("UntilRestart", boolean),
    ("By", string),
)


def commands(registry: Registry) -> Mapping[str, RpcCommand]:
    """Return the commands, by their name in requests."""
    return {
        "register": RpcCommand(
            partial(register, registry), (("ID", string), ("Table", octets)), right=Right.REGISTER
        ),
        "deregister": RpcCommand(
            partial(deregister, registry), (("ID", string),), right=Right.REGISTER
        ),
        "report": RpcCommand(partial(report, registry), _REPORT, right=Right.REGISTER),
        "maintenance": RpcCommand(partial(maintenance, registry), _MAINTENANCE, right=Right.WRITE),
        "maintenance-until-restart": RpcCommand(
            partial(maintenance_until_restart, registry), _UNTIL_RESTART, right=Right.WRITE
        ),
        "maintenance-until-gone": RpcCommand(
            partial(withdraw, registry, UNTIL_GONE), _WITHDRAWAL, right=Right.WRITE
        ),
    }


async def register(registry: Registry, session: RpcSession, instance: str, table: bytes) -> None:
    """Register a service instance with the settings in `table`.

    `table` is JSON, because the settings nest deeper than an RPC request may.
    """
    with argument_errors():
        await registry.register(instance, msgspec.json.decode(table, type=dict))


async def deregister(registry: Registry, session: RpcSession, instance: str) -> None:
    """Remove a registered instance."""
    await registry.deregister(instance)


def report(registry: Registry, session: RpcSession, check: str, status: str, note: str) -> None:
    """Set the status of a health check that has a `ttl`, and so relies on such reports."""
    with argument_errors():
        registry.report(check, status, note)


async def maintenance(
    registry: Registry,
    session: RpcSession,
    instance: str,
    enable: bool,  # noqa: FBT001 -- a row's field
    reason: str,
    by: str,
) -> None:
    """Begin or end maintenance of a service instance, a service or the whole node."""
    if enable:
        await withdraw(
            registry, LASTING, session, instance, reason, until_restart=False, claimed=by
        )
        return
    with argument_errors():
        await registry.set_maintenance(instance, enable=False)


async def maintenance_until_restart(
    registry: Registry, session: RpcSession, instance: str, reason: str, by: str
) -> None:
    """Put an instance or the node into maintenance until serfd restarts and the checks pass."""
    await withdraw(registry, LASTING, session, instance, reason, until_restart=True, claimed=by)


async def withdraw(
    registry: Registry, until_gone: bool, session: RpcSession, instance: str, reason: str,  # noqa: FBT001 -- a row's fields
    until_restart: bool, claimed: str,  # noqa: FBT001
) -> None:  # fmt: skip
    """Begin maintenance; with `until_gone`, it ends when the instance is removed or replaced."""
    by = await local_author(session, claimed, until_restart=until_restart)
    with argument_errors():
        await registry.set_maintenance(
            instance,
            enable=True,
            reason=reason,
            until_restart=until_restart,
            until_gone=until_gone,
            by=by,
        )


async def local_author(session: RpcSession, claimed: str, *, until_restart: bool) -> str:
    """Return who begins a maintenance on this node, such as `ada on n1`; empty if unknown.

    It is also empty for root's withdrawal until the restart, which is shown as a shutdown's.
    """
    user = await session.author(claimed)
    if not user or (until_restart and user == "root"):
        return ""
    return printable(f"{user[:AUTHOR_LENGTH_MAX]} on {session.agent.name}")
