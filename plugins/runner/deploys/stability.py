"""`Stability`: watches the instances that a deploy has finished.

The member whose turn it is watches those before it, and the last one goes on watching for
`stable_for`. Here an instance counts as serving even if clients use it only as a last resort.

Version 2 passes its checks on n1, and crashes there a minute later, during n2's turn. n2 sees that
n1's instance is critical, and stops the deploy. Otherwise every member would get a version that
works only for a minute.
"""

from collections.abc import Callable, Iterable
from dataclasses import KW_ONLY, dataclass
from typing import Literal

from serfd.hooks import Agent, Instance, Timer
from serfd.hooks._bundled import is_alive

from ..timing import ASK_INTERVAL, RETURN_TIME

Fault = Literal["critical", "gone"]


def any_works(instances: Iterable[Instance]) -> bool:
    """Whether an instance is healthy by its checks, and not merely served as a last resort."""
    return any(instance.health in ("passing", "warning") for instance in instances)


def own_instances(agent: Agent, service: str) -> list[Instance]:
    """Return this member's instances of a service."""
    return agent.catalog.instances([agent.me], service)


@dataclass(eq=False, repr=False)
class Stability:
    """Notices when an instance on a member that has finished a deploy is critical or gone."""

    agent: Agent
    service: str
    finished: Callable[[], Iterable[str]]
    """Returns the names of the members whose instances must stay healthy."""
    _: KW_ONLY
    is_strict: bool
    """Whether it is a fault too if such a member leaves or fails, or has no instance."""

    def __post_init__(self) -> None:
        self._watched_since: dict[str, float] = {}
        """On the reactor's clock."""
        self._instance_counts: dict[str, int] = {}
        """As of when each member was last seen to serve."""
        self._drained: set[str] = set()
        """The members that were seen in maintenance, and have not served since. They may leave,
        reboot or stop their instances."""
        before = self.agent.catalog.instances(self.agent.members(), self.service)
        self._never_served = {instance.key for instance in before if not instance.is_healthy}
        """The instances that existed when the deploy began, and have not been seen healthy."""
        self._had_instances = {instance.member.name for instance in before}
        self._timer = Timer.in_plugin(self.agent, self._look)

    def faults(self) -> dict[str, Fault]:
        """Return those of `findings` that stop the deploy."""
        return {name: fault for name, fault in self.findings().items() if self._counts(name, fault)}

    def findings(self) -> dict[str, Fault]:
        """Return what is wrong now with the instances of finished members, by their names."""
        faults: dict[str, Fault] = {}
        for name in sorted(self.finished()):
            if fault := self._fault(name):
                faults[name] = fault
        return faults

    def first_fault(self) -> str:
        """Return a sentence on the first of `faults`, or an empty string."""
        return next((self._text(name, fault) for name, fault in self.faults().items()), "")

    def is_drained(self, name: str) -> bool:
        """Whether a member was in maintenance, and had not served again, at the last `faults`."""
        return name in self._drained

    def watch(self, failed: Callable[[str], None]) -> None:
        """Call `failed(why)` at the first fault."""
        self._failed = failed
        self._timer.set(0)

    def close(self) -> None:
        """Stop watching."""
        self._timer.cancel()

    def _look(self) -> None:
        now = self.agent.reactor.seconds()
        faults = self.faults()
        for name in self.finished():
            self._watched_since.setdefault(name, now)
        for name, fault in faults.items():
            # A member's report that it has finished may arrive before the gossip that its instances
            # are back. So one that has not been seen to serve yet gets `RETURN_TIME` for that.
            if name in self._instance_counts or now - self._watched_since[name] >= RETURN_TIME:
                self._failed(self._text(name, fault))
                return
        self._timer.set(ASK_INTERVAL)

    def _counts(self, name: str, fault: Fault) -> bool:
        if self.is_strict or fault == "critical":
            return True
        # A host that an autoscaler has removed says nothing about the new version.
        if not is_alive(self.agent.member(name)):
            return False
        return name in self._had_instances or name in self._instance_counts

    def _text(self, name: str, fault: Fault) -> str:
        what = "turned critical" if fault == "critical" else "vanished"
        return f"an instance of {self.service} on {name} has {what} after its deploy"

    def _fault(self, name: str) -> Fault | None:
        """Return what is wrong with a member's instances, if anything, and note what it serves."""
        member = self.agent.member(name)
        instances = self.agent.catalog.instances([member] if member else [], self.service)
        # A member that is gone still has the tags and instances that it last announced.
        is_out = member is not None and member.tags.get("health") == "maint"
        if is_out or {instance.service.health for instance in instances} == {"maint"}:
            self._drained.add(name)
        if not is_alive(member):
            return None if name in self._drained else "gone"
        if healthy := {instance.key for instance in instances if instance.is_healthy}:
            self._drained.discard(name)
            self._never_served -= healthy
            # Ignore an instance whose program has ended and that has not been healthy since the
            # deploy began: a crashed container of an earlier version is no new fault.
            old = self._never_served
            instances = [
                instance
                for instance in instances
                if not (instance.service.has_ended and instance.key in old)
            ]
        if any(instance.health == "critical" for instance in instances):
            return "critical"
        # A member that has not been seen to serve yet must have at least one instance.
        if len(instances) < self._instance_counts.get(name, 1) and name not in self._drained:
            return "gone"
        if healthy:
            self._instance_counts[name] = len(instances)
        return None
