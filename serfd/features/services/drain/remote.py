"""Tells another member to change its maintenance, and follows it. `Orders` is the other side."""

from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.task import deferLater

from serfd.agent import asking
from serfd.agent.agent import Agent
from serfd.agent.asking import NoAnswer
from serfd.base.errors import CommandError, DrainIncomplete
from serfd.features.member_names import check_alive
from serfd.features.services.drain.drain_state import ERROR_CODES, DrainState, ShowProgress
from serfd.features.services.drain.order_messages import MaintenanceOrder, OrderRequest, Reply
from serfd.features.services.drain.orders import Orders
from serfd.system.tasks import Tasks

POLL_INTERVAL = 0.2
"""Seconds between an answer about an order's progress and the next question."""
UNANSWERED_MAX = 8
"""Questions in a row that a member may leave unanswered during its wait."""
ORDER_SIZE_MAX = 1024
"""Bytes of an order, which must fit into a packet."""


def give_order(
    agent: Agent,
    orders: Orders,
    member: str,
    order: MaintenanceOrder,
    progress: ShowProgress | None,
) -> Deferred[DrainState]:
    """Have `member` begin or end maintenance; fires with the final state.

    `progress` gets each new state. Cancelling ends the member's wait, but not its maintenance.
    `ClusterAgent.change_maintenance` lists the errors.
    """
    if member == agent.name:
        return orders.carry_out(member, order, progress)
    size = len(asking.pack(order))
    if size > ORDER_SIZE_MAX:
        raise ValueError(
            f"the request has {size} bytes, of at most {ORDER_SIZE_MAX}: shorten the reason"
        )
    return Deferred.fromCoroutine(_give(agent, orders, member, order, progress))


async def _give(
    agent: Agent,
    orders: Orders,
    member: str,
    order: MaintenanceOrder,
    progress: ShowProgress | None,
) -> DrainState:
    check_alive(agent, member, (known.name for known in agent.members()))
    reply = await orders.topic.ask(member, OrderRequest(), insist=True)
    if reply is NoAnswer.SILENT:
        raise CommandError(f"{member} does not answer, and nothing has changed: run serfctl doctor")
    if isinstance(reply, NoAnswer):
        raise CommandError(f"{member} runs Serf, which knows no maintenance")
    _raise_error(member, reply)
    try:
        return await _follow(
            agent, orders, member, OrderRequest(ticket=reply.ticket, order=order), progress
        )
    except CancelledError:
        # The ticket without the order tells the member to end its wait. This node's stop must not
        # cancel that message, or the member would go on with a drain that was called off.
        cancellation = orders.topic.ask(member, OrderRequest(ticket=reply.ticket))
        _ = Tasks().start(cancellation, "cancelling an order for maintenance")
        raise


async def _follow(
    agent: Agent, orders: Orders, member: str, ask: OrderRequest, progress: ShowProgress | None
) -> DrainState:
    """Repeat the order, which begins only once, until its state is final."""
    shown = None
    unanswered = 0
    while unanswered < UNANSWERED_MAX:
        reply = await orders.topic.ask(member, ask)
        unanswered = unanswered + 1 if isinstance(reply, NoAnswer) else 0
        if isinstance(reply, Reply):
            _raise_error(member, reply)
            state = reply.state
            if state is not None and state != shown:
                shown = state
                if progress is not None:
                    progress(state)
                if state.stage == "done":
                    return state
        await deferLater(agent.reactor, POLL_INTERVAL)
    raise DrainIncomplete(f"{member} no longer answers; serfctl status -all shows what holds")


def _raise_error(member: str, reply: Reply) -> None:
    if reply.error:
        kinds = {code: kind for kind, code in ERROR_CODES.items()}
        raise kinds.get(reply.code, CommandError)(f"{member}: {reply.error}")
