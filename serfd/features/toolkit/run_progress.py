"""`RunProgress`: tells a drain whether a run has succeeded with its change."""

from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from serfd.agent.view.selection import Selection
from serfd.events import HEALTH_TAG, SERVICES_TAG
from serfd.features.services.drain.drain_state import MEMBER_LIST, MaintenanceChange
from serfd.plugin_host.api.plugin_agent import PluginAgent
from serfd.system.net.wakeup import Wakeup


class Phrases(NamedTuple):
    """The words in which a drain says what it is waiting for."""

    subject: str
    """What is kept in step, such as the path of a file."""
    before_run: str
    """The predicate while the run has not begun: `is about to be written`."""
    during_run: str


class ChangeVerdict(NamedTuple):
    """How far one change has been applied."""

    needed: int
    """The number of the first run that has the change; the next `judge` of the change gets it."""
    why: str = ""
    """Why the change is not applied yet; empty if it is."""
    is_stuck: bool = False
    """Whether the old list is kept on purpose, or an optional run has failed."""


def service_names(service: str | Sequence[str]) -> tuple[str, ...]:
    """Return the distinct names in a setting `service`, in lower case; none if it is not set."""
    names = [service] if isinstance(service, str) else service
    return tuple(dict.fromkeys(name.lower() for name in names if name))


@dataclass(eq=False, repr=False)
class RunProgress:
    """Numbers the runs that its owner, a `Runs`, reports, and is the reader that drains await."""

    _agent: PluginAgent
    _is_current: Callable[[], bool]

    def __post_init__(self) -> None:
        """`is_current` says whether the latest run has read the members as they are now."""
        self._phrases = Phrases("", "", "")
        self._tags: Mapping[str, str] = {}
        self._reader_closers: dict[str, Callable[[], None]] = {}
        """By service; the empty name stands for all."""
        self._latest_run = self._latest_success = 0
        self._failure = ""
        self._why_held = ""
        self._why_old_list = ""
        self._names_in_old_list: Collection[str] | None = None
        self.changes = Wakeup(self._agent.reactor)
        """To be woken when the result of `is_current` may have changed."""
        # The code that uses this object may replace the next two functions.
        self.can_change: Callable[[str], bool] = lambda member: (
            member == self._agent.name or self.has_tags(member)
        )
        """Says whether a drain of a member, or of one of its instances, matters to a run."""
        self.is_unlisted: Callable[[str], bool] = lambda _: False
        """Says whether the outside surely lacks a member, so that its withdrawal needs no run."""

    def take(
        self,
        phrases: Phrases,
        service: str | Sequence[str],
        tags: Mapping[str, str],
        wait: Callable[[MaintenanceChange], Awaitable[None]] | None = None,
    ) -> None:
        """Make drains of one or more services on members with `tags` wait for this node's runs.

        If the runs may take place on another member, `wait` does the waiting instead.
        """
        self._phrases = phrases
        # A drain changes these two tags itself, so they must not decide whether it matters.
        self._tags = {
            tag: value for tag, value in tags.items() if tag not in (HEALTH_TAG, SERVICES_TAG)
        }
        # Keep the readers of services that stay, and end only the others.
        before, self._reader_closers = self._reader_closers, {}
        for name in service_names(service) or ("",):
            kept = before.pop(name, None)
            self._reader_closers[name] = kept or self._agent.add_reader(
                wait or self._wait, service=name
            )
        for end in before.values():
            end()

    def close(self) -> None:
        """Let drains no longer wait for the runs."""
        for end in self._reader_closers.values():
            end()

    def run_begins(self) -> None:
        """Note that a run reads the members now."""
        self._latest_run += 1
        self.changes.wake()

    def run_failed(self, why: str) -> None:
        """Note that the latest run could not apply the members."""
        self._failure = why
        self.changes.wake()

    def run_succeeded(self, refusal: str = "", kept: Collection[str] | None = None) -> None:
        """Note the end of the latest run.

        With a `refusal`, the run has left the old list in place. `kept` has the names of the
        members in that list, or is None if they are unknown.
        """
        self._latest_success = self._latest_run
        self._failure = ""
        self._why_old_list = refusal
        self._names_in_old_list = kept
        self.changes.wake()

    def hold(self, why: str) -> None:
        """Let no change count as applied, whatever the runs have done; an empty `why` ends this."""
        self._why_held = why
        self.changes.wake()

    def has_tags(self, name: str) -> bool:
        """Return whether the member with this name may have the tags that the runs select."""
        member = self._agent.member(name)
        return member is None or Selection(tags=self._tags)(member)

    def is_optional(self, instance: str) -> bool:
        """Whether a drain of the instance with this id waits only for runs that work."""
        # Runs that follow the list of members may route to the instance or be a mere inventory, so
        # their failure must not block its drain.
        return bool(instance) and MEMBER_LIST in self._reader_closers

    def judge(
        self, member: str, *, is_withdrawn: bool, needed: int = 0, instance: str = ""
    ) -> ChangeVerdict:
        """Return how far a member's change, which this node has seen, is applied.

        `needed` comes from the last verdict on that change. Without it, a drain would wait for ever
        while other changes keep making each run outdated.
        """
        if is_withdrawn and self.is_unlisted(member):
            return ChangeVerdict(needed)
        # 0 means a first verdict. The next run is sure to read the change. The latest run will do
        # instead if it has read the members as they are now.
        needed = needed or self._latest_run + 1
        if self._is_current():
            needed = min(needed, self._latest_run)
        has_run = self._latest_success >= needed
        # A run that has kept its old list counts too, unless this is the withdrawal of a member
        # that may be in that list. But while there is a `hold`, no run confirms the change.
        may_be_listed = self._names_in_old_list is None or member in self._names_in_old_list
        if has_run and not (is_withdrawn and self._why_old_list and may_be_listed):
            return ChangeVerdict(needed, self._why_held)
        if self._failure:
            return ChangeVerdict(needed, self._failure, is_stuck=self.is_optional(instance))
        subject, before_run, during_run = self._phrases
        if has_run:
            why = f"{subject} keeps its old list, because {self._why_old_list}"
            return ChangeVerdict(needed, why, is_stuck=True)
        return ChangeVerdict(
            needed, f"{subject} {before_run if self._latest_run < needed else during_run}"
        )

    async def _wait(self, change: MaintenanceChange) -> None:
        """Wait until a change is applied, and keep telling the drain why it is not."""
        if not self.can_change(change.member):
            return
        last = ChangeVerdict(0)
        while True:
            verdict = self.judge(
                change.member,
                is_withdrawn=change.is_withdrawn,
                needed=last.needed,
                instance=change.instance,
            )
            if not verdict.why:
                return
            if verdict.why != last.why:
                change.explain(verdict.why, is_stuck=verdict.is_stuck)
            last = verdict
            await self.changes.wait()
