"""`DrainContext`: the node as its drains use it."""

from collections.abc import Callable
from dataclasses import dataclass

from twisted.internet.defer import Deferred

from serfd.agent import asking
from serfd.agent.agent import Agent
from serfd.agent.asking import NoAnswer
from serfd.agent.view.catalog import Catalog
from serfd.events import Instance
from serfd.features.services.drain.held_resources import HeldResources
from serfd.features.services.drain.readers import Readers
from serfd.features.services.drain.topic import DRAINS
from serfd.features.services.registry import Registry
from serfd.features.services.withdrawals import WHOLE_NODE, Scope
from serfd.protocol.gossip.questions import Question
from serfd.protocol.wire import drain_messages as wire
from serfd.protocol.wire.drain_messages import Counted


@dataclass(eq=False, repr=False)
class DrainContext:
    """What all waits of a node share."""

    node: Agent
    registry: Registry
    readers: Callable[[], Readers]
    resources: Callable[[], HeldResources]
    """These two are built at their first call."""

    def __post_init__(self) -> None:
        self.catalog = Catalog()
        """A catalog without this node's rules for tags, so that all members count alike."""
        self.claims: dict[int, Scope] = {}
        """What each wait, by its number, is about to withdraw. No other drain may count on that."""

    def ask(
        self, member: str, message: wire.Message, *, interval: float
    ) -> Deferred[wire.Message | NoAnswer | None]:
        """Ask a member, and send it this node's tags, so that nobody waits for gossip."""
        return asking.request(self.node, member, DRAINS, message, interval=interval, with_tags=True)

    def tell(self, member: str, message: wire.Message) -> None:
        """Send a member one packet, with this node's tags, and ignore its answer."""
        sent = Question(member, DRAINS.question.encode(message), with_alive=True)
        self.node.ask_member(DRAINS.name, sent, lambda *_: None, 0.0, is_paced=False)

    def count(self, service: str, *, without: int | None = None) -> Counted:
        """Count this node's healthy instances of a service: those that stay and those claimed.

        The instances that the wait with the number `without` is about to withdraw are left out.
        """
        claims = dict(self.claims)
        ids = {
            instance.service.id for instance in self.own(WHOLE_NODE, service) if instance.is_healthy
        }
        if without is not None:
            ids -= {instance.service.id for instance in self.own(claims.pop(without), service)}
        others = (instance for scope in claims.values() for instance in self.own(scope, service))
        claimed = ids & {instance.service.id for instance in others}
        return Counted(len(ids - claimed), len(claimed))

    def own(self, scope: Scope, service: str = "") -> list[Instance]:
        """Return this node's instances in a scope, or only those of `service`.

        An instance that the node's tags imply belongs only to the scope of the whole node.
        """
        found = self.catalog.instances([self.node.me], service)
        if scope == WHOLE_NODE:
            return found
        ids = self.registry.instances_in(scope)
        return [instance for instance in found if instance.service.id in ids]
