"""What people see of the stored deploys: in `serfctl deploys`, in the dashboard and over HTTP.

The stored record may have the job's arguments, which can be secret, so `shown` leaves them out.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass

from serfd.hooks import Agent, DeployRecord, MemberStep, MemberVersion, ServiceDeploys
from serfd.hooks._bundled import expect_service

from .deploy_store import DeployStore
from .records import Entry, StoredDeploy
from .steps import version_state


def shown(record: StoredDeploy) -> DeployRecord:
    """Return a record as clients get it."""
    return DeployRecord(
        record.id,
        record.job,
        record.version,
        record.author,
        record.time,
        record.result,
        _steps(record.parts),
        list(record.left_out),
        _steps(record.catch_ups),
    )


def _steps(entries: Mapping[str, Entry]) -> dict[str, MemberStep]:
    return {
        name: MemberStep(str(entry.step), entry.text) for name, entry in sorted(entries.items())
    }


@dataclass(eq=False, repr=False)
class DeployListing:
    """Keeps serfd supplied with the records, and with this member's version of each service."""

    agent: Agent
    store: DeployStore
    is_target: Callable[[str], bool]
    """Returns whether deploys of a service include this member."""

    def __post_init__(self) -> None:
        self._reported: dict[str, tuple[ServiceDeploys, Callable[[], None]]] = {}
        """By service, what serfd was last given, and the function that retracts it."""
        self._expected: dict[str, Callable[[], None]] = {}
        """For each service that serfd was told to expect, the function that ends the
        expectation."""

    def update(self) -> None:
        """Report each service anew whose records or version have changed, and what should run."""
        for service in self.store.services:
            own = {self.agent.name: self._version(service)} if self.is_target(service) else {}
            deploys = ServiceDeploys(service, own, list(map(shown, self.store.of(service))))
            before, retract = self._reported.get(service, (None, lambda: None))
            if deploys != before:
                self._reported[service] = deploys, self.agent.report_deploys(deploys)
                retract()
            # serfd reports an outage if a service that it expects has no instance.
            if not self.store.should_run(service):
                self._expected.pop(service, lambda: None)()
            elif service not in self._expected:
                self._expected[service] = expect_service(self.agent, service)

    def _version(self, service: str) -> MemberVersion:
        installed = self.store.installed(service)
        wanted = self.store.wanted(service)
        state = version_state(
            installed.id,
            wanted.id if wanted else "",
            is_complete=installed.is_complete,
            has_missed=wanted is not None and self.store.has_missed(wanted),
        )
        return MemberVersion(installed.id, installed.version, state)
