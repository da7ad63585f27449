"""`FailoverFeature`: attaches the daemon's side of failover to the agent."""

from collections.abc import Callable, Mapping, Sequence

from serfd.agent.agent import Agent
from serfd.agent.feature import Feature
from serfd.agent.feature_hooks import hookimpl
from serfd.agent.reminder import Reminder
from serfd.config.settings import Config
from serfd.features.services.drain.feature import DrainFeature
from serfd.features.services.feature import ServicesFeature
from serfd.protocol.wire.ballots import Ballot, Vote
lazy from serfd.features.failover.operations.resources import Resources
lazy from serfd.features.failover.rpc_commands import commands
lazy from serfd.rpc.commands import RpcCommand


class FailoverFeature(Feature):
    """The resources that this node's plugins may hold, and the votes on their leases."""

    def __init__(self, agent: Agent, config: Config) -> None:
        super().__init__(agent, config)
        self._resources: Resources | None = None
        self._vote_listeners_by_session: dict[int, Callable[[Vote], None]] = {}
        DrainFeature.of(agent).held_resources = lambda: self.resources
        ServicesFeature.of(agent).registry.follow_drained(
            lambda is_drained: self.resources.set_drained(is_drained=is_drained)
        )

    @property
    def resources(self) -> "Resources":
        """Lists and moves resources. Built at its first use, because other members notice it."""
        if self._resources is None:
            self._resources = Resources(self._agent)
        return self._resources

    def ask_votes(self, voters: Sequence[str], ballot: Ballot) -> None:
        """Send a ballot about a lease to members, unless the daemon is ending."""
        self._agent.send_ballot(voters, ballot, self._voted)

    def follow_votes(self, session: int, listener: Callable[[Vote], None]) -> Callable[[], None]:
        """Pass the votes on a lease session's ballots to `listener`, until the result is called."""
        self._vote_listeners_by_session[session] = listener

        def end() -> None:
            self._vote_listeners_by_session.pop(session, None)

        return end

    @hookimpl
    def rpc_commands(self) -> "Mapping[str, RpcCommand]":
        """Return the commands of `serfctl owner`."""
        return commands(lambda: self.resources)

    @hookimpl
    def reminders(self) -> list[Reminder]:
        """Return the notes about resources that have had two holders."""
        return [] if self._resources is None else self._resources._overlaps.reminders()

    @hookimpl
    def prepare_stop(self) -> None:
        """Tell the resources that the plugins are about to stop with the daemon."""
        if self._resources is not None:
            self._resources.is_stopping = True

    def _voted(self, vote: Vote) -> None:
        if listener := self._vote_listeners_by_session.get(vote.ballot.session):
            listener(vote)
