"""The RPC commands of drains. `serfd.rpc.commands` says how one is written.

`services` is among them, because a client that lists the instances may become a reader.
"""

from collections.abc import Callable, Mapping
from functools import partial
from typing import Final

from serfd.agent.view.catalog import Catalog
from serfd.base.errors import CommandError
from serfd.client.protocol import REPLY_SIZE_MAX
from serfd.features.services.drain.context import DrainContext
from serfd.features.services.drain.drains import Drains
from serfd.features.services.drain.order_messages import MaintenanceOrder
from serfd.features.services.drain.orders import Orders
from serfd.features.services.drain.readers import Readers
from serfd.features.services.drain.remote import give_order
from serfd.features.services.drain.rpc_stream import stream_wait
from serfd.features.services.rpc_commands import LASTING, UNTIL_GONE, local_author
from serfd.rpc.commands import (
    MEMBERS_PER_ITERATION,
    Body,
    RpcCommand,
    RpcSession,
)
from serfd.rpc.messages import (
    I32,
    I64,
    Fields,
    boolean,
    instances_body,
    packed_instance,
    string,
)
from serfd.rpc.rights import Right

_SERVICES: Final[Fields] = (("Name", string), ("Healthy", boolean), ("Stale", boolean))
_UNDRAIN: Final[Fields] = (("ID", string), ("Timeout", I64), ("Delay", I64))
_DRAIN: Final[Fields] = (
    ("ID", string), ("Reason", string), ("Keep", I32), ("Force", boolean),
    ("UntilRestart", boolean), ("Timeout", I64), ("Delay", I64), ("By", string),
)  # fmt: skip
_MEMBER_MAINTENANCE: Final[Fields] = (
    ("Node", string), ("ID", string), ("Enable", boolean), ("Wait", boolean), ("Reason", string),
    ("By", string), ("Keep", I32), ("Force", boolean), ("UntilRestart", boolean),
    ("Timeout", I64), ("Delay", I64),
)  # fmt: skip


def commands(context: DrainContext, drains: Drains, orders: Orders) -> Mapping[str, RpcCommand]:
    """Return the commands, by their name in requests."""
    return {
        "services": RpcCommand(partial(services, context.readers), _SERVICES, right=Right.STATUS),
        "drain": RpcCommand(partial(drain, drains, LASTING), _DRAIN, right=Right.WRITE),
        "drain-until-gone": RpcCommand(
            partial(drain, drains, UNTIL_GONE), _DRAIN, right=Right.WRITE
        ),
        "undrain": RpcCommand(partial(undrain, drains), _UNDRAIN, right=Right.WRITE),
        "member-maintenance": RpcCommand(
            partial(member_maintenance, orders, LASTING), _MEMBER_MAINTENANCE
        ),
        "member-maintenance-until-gone": RpcCommand(
            partial(member_maintenance, orders, UNTIL_GONE), _MEMBER_MAINTENANCE
        ),
    }


async def services(
    readers: Callable[[], Readers], session: RpcSession, name: str, healthy: bool, stale: bool,  # noqa: FBT001 -- a row's fields
) -> Body:  # fmt: skip
    """List the instances of the service `name`, or of all services if `name` is empty."""
    agent = session.agent
    # A client that also streams events probably keeps a list of the instances, and routes by it. So
    # from now on, drains of this service wait for this node too.
    if session.records.has_streams:
        readers().read_for_clients(name)
    if not (agent.trust or stale):
        raise CommandError(f"the list may be incomplete (stale shows it): {agent.trust.reason}")
    catalog = Catalog(agent.watches.rules, agent.watches.failing)
    # The reactor gets a turn before the first member, and after each batch of members and
    # instances.
    work = MEMBERS_PER_ITERATION
    size = 0
    packed: list[bytes] = []
    for member in sorted(filter(Catalog.LISTED, agent.members()), key=lambda peer: peer.name):
        if work >= MEMBERS_PER_ITERATION:
            work = 0
            await session.next_iteration()
        work += 1 + len(member.services)
        for instance in catalog.instances([member], name):
            if instance.is_healthy or not healthy:
                packed.append(packed_instance(instance))
                size += len(packed[-1])
        if size >= REPLY_SIZE_MAX:
            raise CommandError(f"the list takes over {REPLY_SIZE_MAX >> 20} MiB: name a service")
    return instances_body(packed)


async def drain(
    drains: Drains, until_gone: bool, session: RpcSession, instance: str, reason: str, keep: int,  # noqa: FBT001 -- a row's fields
    force: bool, until_restart: bool, timeout_ns: int, delay_ns: int, claimed: str,  # noqa: FBT001
) -> None:  # fmt: skip
    """Begin maintenance, and wait until the load balancers and other readers have applied it.

    The progress and the result are streamed to the client.
    """
    by = await local_author(session, claimed, until_restart=until_restart)
    stream_wait(
        session.records.open_wait(session.seq),
        lambda progress: drains.drain(
            instance,
            reason=reason,
            keep=keep,
            force=force,
            until_restart=until_restart,
            until_gone=until_gone,
            timeout=timeout_ns / 1e9,
            delay=delay_ns / 1e9,
            by=by,
            progress=progress,
        ),
    )


def undrain(
    drains: Drains, session: RpcSession, instance: str, timeout_ns: int, delay_ns: int
) -> None:
    """End maintenance once the checks pass, and wait until load balancers have applied that.

    The progress and the result are streamed to the client.
    """
    stream_wait(
        session.records.open_wait(session.seq),
        lambda progress: drains.undrain(
            instance,
            healthy_for=None,
            timeout=timeout_ns / 1e9,
            delay=delay_ns / 1e9,
            progress=progress,
        ),
    )


async def member_maintenance(
    orders: Orders, until_gone: bool, session: RpcSession, member: str, instance: str, enable: bool,  # noqa: FBT001 -- a row's fields
    wait: bool, reason: str, by: str, keep: int, force: bool, until_restart: bool,  # noqa: FBT001
    timeout_ns: int, delay_ns: int,
) -> None:  # fmt: skip
    """Have the named member begin or end maintenance, and stream the progress to the client."""
    order = MaintenanceOrder(
        enable=enable,
        wait=wait,
        instance=instance,
        reason=reason,
        by=await session.author(by),
        keep=keep,
        force=force,
        until_restart=until_restart,
        until_gone=until_gone,
        timeout=timeout_ns / 1e9,
        delay=delay_ns / 1e9,
    )
    records = session.records.open_wait(session.seq)
    stream_wait(records, partial(give_order, session.agent, orders, member, order))
