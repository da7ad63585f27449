"""`PluginAgent`: the one class that plugins get, with the core's methods and the features'.

The core's methods are in `core_agent.py`. Only this module and `plugin_reader.py`, which carries
out `add_reader`, connect the host with `serfd.features`.
"""

import logging
from collections.abc import Awaitable, Callable, Sequence
from typing import cast

from twisted.internet.defer import Deferred, succeed

from serfd.agent.arguments import checks_arguments
from serfd.agent.asking import ask
from serfd.config.redaction import redacted
from serfd.events import Instance, Status
from serfd.features.cluster_agent import FullClusterAgent
from serfd.features.services.check_output import CHECK_OUTPUT
from serfd.features.status.overview.cluster_deploys import ClusterDeploys, ServiceDeploys
from serfd.features.status.problem_feed.member_problems import MemberProblems
from serfd.plugin_host.api.core_agent import CorePluginAgent
from serfd.plugin_host.interpreter.unawaited import reports_unawaited_failures
from serfd.protocol.wire.ballots import Ballot, Vote
lazy from serfd.features.failover.feature import FailoverFeature
lazy from serfd.features.failover.operations.resources import Resources
lazy from serfd.features.services.drain.drain_state import MaintenanceChange
lazy from serfd.plugin_host.api.plugin_reader import PluginReader

log = logging.getLogger("serfd.hooks.hook_caller")


@reports_unawaited_failures
@checks_arguments
class PluginAgent(CorePluginAgent, FullClusterAgent):
    """The node as one plugin sees it; `serfd.hooks.Agent`.

    Results are plain values or Deferreds, which a coroutine awaits. A command that
    the cluster refuses fails with CommandError. An invalid argument raises ValueError immediately.
    Text is accepted for a payload, a status, a number or a duration (`"5s"`), one string for a
    list, pairs for a dict, and None for empty defaults.
    """

    _count_failure: Callable[[str], None] | None = None
    """Counts an error of the plugin; the host sets it before the plugin starts."""

    def _report_unawaited(self, method: str, error: BaseException) -> None:
        """Log and count the failure of a call that nothing has handled."""
        why = (
            f"agent.{method}() has failed, and nothing has awaited it or handled the error: "
            f"{type(error).__name__}: {redacted(str(error))}"
        )
        log.error("plugin %s: %s", self.plugin, why, extra={"cause": error})
        if self._count_failure is not None:
            self._count_failure(why)

    def follow_problems(self, listener: Callable[[], object]) -> Callable[[], None]:
        """Call `listener()` when any member's problems change; return a function that ends this.

        Meanwhile, the members gossip whether they have problems; without any they send nothing.
        """
        return self._while_running(lambda: self._status.problem_feed.follow(self.plugin, listener))

    def problem_followers(self) -> Sequence[str]:
        """Return the living members on which this plugin has called `follow_problems`."""
        return self._status.problem_feed.followers(self.plugin)

    def has_member_problems(self) -> bool:
        """Return whether `member_problems` may find anything. This sends no packet."""
        return self._status.problem_feed.has_problems()

    def member_problems(self) -> "Deferred[MemberProblems]":
        """Return the problems of all living members, for a plugin that follows them.

        Only the members whose problems have changed since the last call are asked.
        """
        return self._status.problem_feed.read()

    def report_deploy(self, run: str, job: str, step: str) -> Callable[[], None]:
        """List this node's deploy step in `cluster_status`; return a function that removes it.

        Meanwhile, a `Withdrawal` with this `run` is not listed there as maintenance.
        """
        return self._while_running(lambda: self._status.overview.report_deploy(run, job, step))

    def report_deploys(self, deploys: ServiceDeploys) -> Callable[[], None]:
        """Publish a service's last deploys and local version; return a function that ends this."""
        return self._while_running(lambda: self._status.overview.report_deploys(deploys))

    def cluster_deploys(self) -> "Deferred[ClusterDeploys]":
        """Ask all living members for their versions and the last deploys: `serfctl deploys`.

        Each call costs every member a packet, so call it only while somebody is looking.
        """
        return self._status.overview.read_deploys()

    @property
    def resources(self) -> "Resources":
        """Lists and moves the resources that members hold, as `serfctl owner` does."""
        return self._failover.resources

    def add_reader(
        self,
        apply: "Callable[[MaintenanceChange], Awaitable[object] | None]",
        *,
        service: str = "",
    ) -> Callable[[], None]:
        """Make drains wait for this plugin; return a function that ends this. Call in `__init__`.

        `apply(change)` is called when the members show a change that a drain waits for: of an
        instance of `service`, or of any. It returns when the plugin has acted on the members as
        they are now. It has no time limit, is cancelled when nobody waits any longer, and is
        called again a second after an exception. Drains also wait while the plugin is not running.
        """

        def begin() -> Callable[[], None]:
            return PluginReader(self, self._draining.readers, apply, service).stop

        def end() -> None:
            if pending_stops:
                pending_stops.pop()()
                self.reads.remove(service)
                # A plugin that is stopping must not retire as a reader, because drains have to wait
                # for its next instance.
                if self._subscriptions.caller is not None:
                    self._draining.readers.retire(self.plugin)

        # The host announces the service to the cluster before the plugin starts.
        self.reads.append(service)
        pending_stops = [self._while_running(begin)]
        return end

    def check_output(self, instance: Instance, *, timeout: float = 1.0) -> "Deferred[str]":
        """Ask an instance's member for the output of its worst check, up to 200 characters.

        It is empty if the instance passes or is in maintenance, and if its member cannot say.
        """
        member = instance.member
        if member.status is not Status.ALIVE or instance.health not in ("warning", "critical"):
            return succeed("")
        asked = ask(self._agent, member.name, CHECK_OUTPUT, instance.service.id, timeout=timeout)
        return asked.addCallback(lambda output: output if isinstance(output, str) else "")

    # For the leases in `serfd.features.failover`.

    def ask_votes(self, voters: Sequence[str], ballot: Ballot) -> None:
        """Send a ballot, a request for votes on a lease, to the members named in `voters`."""
        self._failover.ask_votes(voters, ballot)

    def follow_votes(self, session: int, listener: Callable[[Vote], None]) -> Callable[[], None]:
        """Call `listener` with each vote on the lease ballots of `session`, even during `stop`.

        Return a function that ends the calls.
        """
        return self._failover.follow_votes(session, listener)

    @property
    def _failover(self) -> "FailoverFeature":
        return cast("FailoverFeature", self._agent.feature("FailoverFeature"))
