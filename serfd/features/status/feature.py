"""`StatusFeature`: attaches the reports on the whole cluster to the agent."""

from collections.abc import Callable, Collection, Mapping, Sequence

from twisted.internet.defer import Deferred

from serfd.agent.agent import Agent
from serfd.agent.feature import Feature
from serfd.agent.feature_hooks import hookimpl
from serfd.base.problems import Diagnosis
from serfd.config.settings import Config
from serfd.features.services.drain.feature import DrainFeature
from serfd.features.services.feature import ServicesFeature
from serfd.features.status.changed_files import ChangedFiles
from serfd.features.status.overview.delivery_orders import DeliveryOrders
from serfd.features.status.overview.delivery_survey import DeliverySurvey
from serfd.features.status.overview.event_survey import EventSurvey
from serfd.features.status.overview.event_wait import EventWait
from serfd.features.status.overview.overview import Overview
from serfd.features.status.problem_feed.feed import ProblemFeed
lazy from serfd.features.status.overview.event_list import ListedEvent, events_at, latest_events
lazy from serfd.features.status.rpc_commands import event_commands, status_commands
lazy from serfd.rpc.commands import RpcCommand


class StatusFeature(Feature):
    """Asks other members for their problems and outcomes of events, and answers them."""

    examine: Callable[[str, Callable[[str], None]], Deferred[Diagnosis]]
    """Diagnoses this node's network for `serfctl doctor`. The daemon sets `Doctor.examine`."""

    def __init__(self, agent: Agent, config: Config) -> None:
        super().__init__(agent, config)
        self.overview = Overview(agent, ServicesFeature.of(agent).registry)
        self.event_survey = EventSurvey(agent, shares_stderr=config.share_stderr)
        self.delivery_survey = DeliverySurvey(agent, self.event_survey)
        self._delivery_orders = DeliveryOrders(agent, self.event_survey)
        self.problem_feed = ProblemFeed(agent, agent.signs)
        self.changed_files = ChangedFiles(agent, config)

    def event_wait(self, name: str, *, is_admin: bool) -> EventWait:
        """Return a wait for all plugins' handlers of the event with this name on the wire."""
        return EventWait(self._agent, self.event_survey, name, "", is_admin=is_admin)

    def latest_events(self, most: int, uncounted: Collection[str]) -> "list[ListedEvent]":
        """Return the newest user events that this member knows; see `event_list`."""
        return latest_events(self._agent, most, uncounted)

    def events_at(self, ltime: int) -> "list[ListedEvent]":
        """Return the user events with this Lamport time that this member knows."""
        return events_at(self._agent, ltime)

    @hookimpl
    def configure(self, config: Config) -> None:
        """Take the settings `share_stderr` and [from_file]."""
        self.event_survey.shares_stderr = config.share_stderr
        self.changed_files.config = config

    @hookimpl
    def rpc_commands(self) -> "Mapping[str, RpcCommand]":
        """Return the commands on problems, and those on the outcomes of events."""
        on_problems = status_commands(
            ServicesFeature.of(self._agent).registry,
            DrainFeature.of(self._agent).held_resources,
            self.changed_files,
            self.overview,
            examine=lambda member, progress: self.examine(member, progress),
        )
        on_events = event_commands(self.event_survey, self.delivery_survey, self._delivery_orders)
        return {**on_problems, **on_events}

    @hookimpl
    def declare_unloaded(self, plugins: Sequence[str]) -> None:
        """Note the plugins that handle no event, because their files were refused."""
        self.event_survey.unloaded = plugins

    @hookimpl
    def stop(self) -> None:
        """End the timers of the feed for alerts."""
        self.problem_feed.stop()
