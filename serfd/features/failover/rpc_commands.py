"""The RPC commands of `serfctl owner`. `serfd.rpc.commands` says how one is written."""

from collections.abc import Callable, Mapping
from functools import partial
from typing import Final

import msgspec

from serfd.rpc.commands import (
    Body,
    RpcCommand,
    RpcSession,
)
from serfd.rpc.messages import (
    I64,
    Fields,
    string,
)
from serfd.rpc.rights import Right
lazy from serfd.features.failover.operations.resources import Resources

_MOVE: Final[Fields] = (("Name", string), ("To", string), ("Timeout", I64))


def commands(resources: "Callable[[], Resources]") -> Mapping[str, RpcCommand]:
    """Return the commands, by their name in requests. The first to run builds the `Resources`."""
    return {
        "resources": RpcCommand(partial(list_resources, resources), right=Right.STATUS),
        "move-resource": RpcCommand(partial(move_resource, resources), _MOVE),
    }


async def list_resources(resources: "Callable[[], Resources]", session: RpcSession) -> Body:
    """List the cluster's resources, such as virtual IPs, and which member holds each."""
    found = await resources().survey()
    listed = msgspec.to_builtins(found.resources)
    return {"Resources": listed, "Silent": found.silent, "Older": found.older}


async def move_resource(
    resources: "Callable[[], Resources]", session: RpcSession, name: str, to: str, nanoseconds: int
) -> Body:
    """Hand a resource over to a member, and wait until that member has started it."""
    options = {"timeout": nanoseconds / 1e9} if nanoseconds else {}
    moved = await resources().move(name, to, **options)
    return {"Resource": msgspec.to_builtins(moved)}
