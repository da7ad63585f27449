"""`Orders`: carries out the changes of maintenance that an operator asks for on another member.

An order needs a ticket that this node has just issued to that member. So a recorded packet changes
nothing when it is sent again: not later, not after a restart, not on another node, and whatever the
clocks say. docs/spec/questions.md has the messages.
"""

import logging

from twisted.internet.defer import CancelledError, Deferred, maybeDeferred
from twisted.python.failure import Failure

from serfd.agent.surveys import LongTopic
from serfd.base.bounded import BoundedMap
from serfd.base.errors import CommandError
from serfd.base.problems import printable
from serfd.features.services.drain.context import DrainContext
from serfd.features.services.drain.drain_state import ERROR_CODES, DrainState, ShowProgress
from serfd.features.services.drain.drains import Drains
from serfd.features.services.drain.order_messages import (
    TOPIC,
    MaintenanceOrder,
    OrderRequest,
    Reply,
)

TICKET_TIME = 10.0
"""Seconds for which a ticket can begin an order."""
TICKETS_MAX = 1024
"""Unused tickets that a node remembers; one more voids the oldest."""
ORDERS_MAX = 1024
"""Orders whose state a node remembers; one more pushes out the one least recently asked about."""

_NOT_ALLOWED = (
    "other members may not change its maintenance: set remote_maint = true there, and reload"
)
_UNKNOWN_TICKET = (
    "it has restarted, or the request came too late; serfctl status -all shows what holds"
)

_log = logging.getLogger("serfd.agent")


class Orders:
    """This node's tickets, and the state of the orders that they have begun."""

    def __init__(self, context: DrainContext, drains: Drains, *, is_allowed: bool) -> None:
        self.is_allowed = is_allowed
        """Whether other members may give orders: the setting `remote_maint`."""
        self._context = context
        self._drains = drains
        self._ticket_expiries: BoundedMap[tuple[str, int], float] = BoundedMap(TICKETS_MAX)
        """By member and ticket."""
        self._begun: BoundedMap[tuple[str, int], _Begun] = BoundedMap(ORDERS_MAX)
        self.topic = LongTopic(context.node, TOPIC, OrderRequest, Reply, self._reply)

    def _reply(self, member: str, ask: OrderRequest) -> Reply:
        """Answer a member that asks for a ticket, or that presents one.

        A new ticket begins its order. A used one gets that order's state, and ends the order's wait
        if it comes without the order.
        """
        agent = self._context.node
        key = (member, ask.ticket)
        now = agent.reactor.seconds()
        # The setting is checked only before an order begins, so a reload that turns it off does not
        # keep the sender from following or cancelling that order.
        if key not in self._begun:
            if not self.is_allowed:
                return Reply(error=_NOT_ALLOWED)
            if not ask.ticket:
                ticket = agent.random.randrange(1, 1 << 63)
                self._ticket_expiries[member, ticket] = now + TICKET_TIME
                return Reply(ticket=ticket)
            # An unknown ticket counts as expired. One that comes without an order is a cancellation
            # that has overtaken its order; it is used up, so that cannot begin.
            if self._ticket_expiries.pop(key, now) <= now or ask.order is None:
                return Reply(error=_UNKNOWN_TICKET)
            self._begun[key] = _Begun(self, member, ask.order)
        begun = self._begun[key]
        self._begun.move_to_end(key)
        if ask.order is None:
            begun.wait.cancel()
        return begun.reply

    def carry_out(
        self, member: str, order: MaintenanceOrder, progress: ShowProgress | None
    ) -> Deferred[DrainState]:
        """Begin an order that was given on `member`. Any refusal is a CommandError."""
        by = printable(f"{order.by or 'an operator'} on {member}")
        verb = "begin" if order.enable else "end"
        text = f"{by} asks to {verb} the maintenance of {printable(order.instance) or 'the node'}"
        _log.info("%s", text)
        self._context.node.record("maint", text)
        return maybeDeferred(self._begin, order, by, progress).addErrback(_as_refusal)

    def _begin(
        self, order: MaintenanceOrder, by: str, progress: ShowProgress | None
    ) -> Deferred[DrainState]:
        drains = self._drains
        if order.wait and order.enable:
            return drains.drain(
                order.instance,
                reason=order.reason,
                by=by,
                keep=order.keep,
                force=order.force,
                until_restart=order.until_restart,
                timeout=order.timeout,
                delay=order.delay,
                until_gone=order.until_gone,
                progress=progress,
            )
        if order.wait:
            return drains.undrain(
                order.instance,
                healthy_for=None,
                timeout=order.timeout,
                delay=order.delay,
                progress=progress,
            )
        # Without `wait`, the order is done once it is stored.
        is_node_withdrawn = order.enable and not order.instance
        kept = self._context.resources().kept_in_maintenance() if is_node_withdrawn else []
        stored = self._context.registry.set_maintenance(
            order.instance,
            enable=order.enable,
            reason=order.reason,
            by=by,
            until_restart=order.until_restart,
            until_gone=order.until_gone,
        )
        state = DrainState("done", {}, (), {}, tuple(kept), "not waited for")
        return stored.addCallback(lambda _: state)


class _Begun:
    """An order that has begun, and the reply that its sender gets when it asks again."""

    def __init__(self, orders: Orders, member: str, order: MaintenanceOrder) -> None:
        self.reply = Reply()
        self.wait = orders.carry_out(member, order, self._progressed)
        _ = self.wait.addCallbacks(self._done, self._failed)

    def _progressed(self, state: DrainState) -> None:
        if state.stage != "done":  # only the result says that the wait has succeeded
            self.reply = Reply(state=state)

    def _done(self, state: DrainState) -> None:
        self.reply = Reply(state=state)

    def _failed(self, failure: Failure) -> None:
        error = "the wait was ended" if failure.check(CancelledError) else str(failure.value)
        self.reply = Reply(error=error, code=ERROR_CODES.get(failure.type, ""))


def _as_refusal(failure: Failure) -> Failure:
    is_bad_argument = failure.check(ValueError, LookupError)
    return Failure(CommandError(str(failure.value))) if is_bad_argument else failure
