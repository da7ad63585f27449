"""`FileMembers`: decides which members a generated file lists, or that the file is left alone.

Usually the file lists the members that its settings select. But an empty or incomplete list would
take servers that work away from the program that reads the file. So if no member is selected, or
this node does not trust its member list, `judge` may refuse the selection. The file then keeps its
old list, and the log and `serfctl status` say why. It is still written in two cases:

- Members in the old list have died, and `KeptList` knows a replacement.
- Another program has changed or deleted the file, which gets the old list back.
"""

import logging
from collections.abc import Callable, Sequence
from dataclasses import KW_ONLY, dataclass
from typing import NamedTuple

from serfd.agent.view.may_act import is_usual_distrust
from serfd.agent.view.selection import Selection
from serfd.agent.view.watches import Watch
from serfd.base.problems import NodeProblem, ProblemSlot
from serfd.events import LIVING, Member, Trust
from serfd.features.toolkit.file_on_disk import FileOnDisk
from serfd.features.toolkit.file_settings import FileSettings, selection_of
from serfd.features.toolkit.file_verdict import FileVerdict, judge
from serfd.features.toolkit.kept_list import KeptList, with_critical_as
from serfd.features.toolkit.remembered import Remembered, displaced
from serfd.features.toolkit.run_progress import service_names
from serfd.features.toolkit.runs import Runs, watch_served
from serfd.plugin_host.api.plugin_agent import PluginAgent


class Selected(NamedTuple):
    """The members that a file's settings select at one moment, and how reliable that list is."""

    members: Sequence[Member]
    trust: Trust
    is_complete: bool
    """Whether the members come from a trusted list: the current one, or the last."""


@dataclass(eq=False, repr=False)
class FileMembers:
    """Follows the members of one generated file, and tells each run whom to write."""

    agent: PluginAgent
    settings: Callable[[], FileSettings]
    """Returns the current settings, which a reload may replace during any `await`."""
    runs: Runs
    """The file's runs, which are told when the selected members may have changed."""
    disk: FileOnDisk
    """The file as it is."""
    changed: Callable[[], None]
    """Asks for a run, although the selected members are the same."""
    _: KW_ONLY
    is_for_monitoring: bool
    """Whether a critical instance counts for `service`, unless `exclude` has `health=critical`."""
    is_for_names: bool
    """Whether `failed` covers every missing member whose address no other has taken."""

    def __post_init__(self) -> None:
        self._problem = ProblemSlot(self.agent.report_problem)
        self._objection = ""
        """Why the selected members may be wrong for the file, as last logged; else empty."""
        self._keeps_old_list = False
        self._open_lists()

    @property
    def version(self) -> object:
        """A value that differs whenever the selected members may differ."""
        remembered = None if self._remembered is None else self._remembered.by_name
        return self._watch.version, remembered, self._displaced()

    def selected(self, *, has_template: bool) -> Selected:
        """Return the members that the settings select now.

        A remembered instance may have lost its `meta`, on which a template would fail. So for a
        template it stays critical, and does not count as offering the `service`.
        """
        members = self._watch.members
        if self._remembered is not None and not (has_template and self.settings().service):
            # The member list keeps the last health of a failed member, but that is not stored.
            listed = {member.name for member in members}
            members = tuple(
                member
                if has_template or member.name in listed
                else with_critical_as("passing", member)
                for member in self._remembered.added_to(members, self._selects_remembered)
            )
        if nameless := self._displaced():
            members = tuple(member for member in members if member.name not in nameless)
        return Selected(members, self.agent.trust, self._watch.is_complete)

    async def to_write(
        self, selected: Selected, *, has_content: bool, template: str
    ) -> Sequence[Member] | None:
        """Return the selected members or those that stand in for them; None to leave the file.

        `has_content` says whether the file exists and is not empty. `template` is the path of its
        template, or empty.
        """
        verdict = judge(
            selected.trust,
            has_members=bool(selected.members),
            is_complete=selected.is_complete,
            has_content=has_content,
            allow_empty=self.settings().allow_empty,
        )
        # A file that this process has never rendered may be a placeholder made of lines of the
        # template. That has no list which could be outdated, and so is no problem.
        if verdict.is_problem and template and not self.disk.was_rendered:
            is_placeholder = await self.disk.has_only_lines_of(template)
            verdict = verdict._replace(is_problem=not is_placeholder)
        self._report(verdict, selected.trust)
        self._keeps_old_list = verdict.is_refused and has_content
        if verdict.is_refused:
            members = await self._stand_ins(selected.trust, has_content=has_content)
        else:
            # This only stops the watch for a replacement; `replacement` opens it again if need be.
            self._kept_list.close()
            members = selected.members
        if members is not None:
            # A list from an incomplete view is not worth restoring later.
            self._kept_list.members = members if selected.is_complete else None
        return members

    def old_list(self) -> tuple[str, set[str] | None]:
        """Return why the file keeps an old list, and the names in it, or None if they are unknown.

        The reason is empty if the file follows the selected members.
        """
        if not self._keeps_old_list:
            return "", None
        kept = self._kept_list.members
        return self._objection, None if kept is None else {member.name for member in kept}

    def settings_changed(self, old: FileSettings) -> None:
        """Begin afresh if the current settings may select other members than the `old` ones."""
        both = old, self.settings()
        selections = {
            (selection_of(settings), settings.service, settings.allow_empty) for settings in both
        }
        if len(selections) > 1:
            self._close_lists()
            self._open_lists()

    def close(self) -> None:
        """Stop following the members, and end the problem of an outdated list."""
        self._close_lists()
        self._problem.set(None)

    def _open_lists(self) -> None:
        agent = self.agent
        settings = self.settings()
        self._selection = selection_of(settings)
        # With `trusted`, the watch keeps its last trusted members while the list is not trusted.
        self._watch = watch_served(
            agent,
            self._selection,
            self.runs.follow,
            service=settings.service,
            trusted=not settings.allow_empty,
            counts_critical=self.is_for_monitoring and "health=critical" not in settings.exclude,
        )
        has_failed = "failed" in settings.statuses
        self._remembered: Remembered | None = None
        """The failed members that the member list may lack, if the file lists such."""
        self._living: Watch | None = None
        """Those that may take a missing member's address, whether or not the file selects them."""
        if has_failed:
            self._remembered = Remembered(agent, self.runs.follow, with_rebooting=self.is_for_names)
        if has_failed and self.is_for_names:
            self._living = agent.watch(Selection(statuses=LIVING), self.runs.follow, trusted=False)
        self._kept_list = KeptList(agent, settings, self._replacement_changed)

    def _displaced(self) -> set[str]:
        if self._living is None or self._remembered is None or not self._remembered.by_name:
            return set()
        return displaced(self._remembered.by_name.values(), self._living.members)

    def _selects_remembered(self, member: Member) -> bool:
        names = service_names(self.settings().service)
        catalog = self.agent.catalog
        offered = (service for name in names for service in catalog.services_of(member, name))
        is_offering = not names or any(service.health != "maint" for service in offered)
        return is_offering and self._selection(member)

    def _close_lists(self) -> None:
        self._watch.close()
        self._kept_list.close()
        if self._remembered is not None:
            self._remembered.close()
        if self._living is not None:
            self._living.close()

    def _replacement_changed(self) -> None:
        # Until the first run has read the members, no further run is needed.
        if self.runs.is_following and self._kept_list.replacement() is not None:
            self.changed()

    async def _stand_ins(self, trust: Trust, *, has_content: bool) -> Sequence[Member] | None:
        """Return the members to write in place of a refused selection; None to leave the file."""
        if has_content:
            replacement = self._replacement(trust)
            if replacement is not None:
                return replacement
        if self._kept_list.members is not None and await self.disk.is_damaged():
            return self._kept_list.members
        return None

    def _replacement(self, trust: Trust) -> Sequence[Member] | None:
        """Return the members to write if none is selected but the file still names dead ones.

        Returns None if the file is to stay as it is.
        """
        is_about_the_living = "alive" in self.settings().statuses
        # If this node distrusts its view, members that seem dead may merely be out of its reach.
        if trust and is_about_the_living and not self.runs.is_stopping:
            return self._kept_list.replacement()
        self._kept_list.close()
        return None

    def _report(self, verdict: FileVerdict, trust: Trust) -> None:
        """Log a new objection to the members, and list it as a problem if it is one."""
        target = self.settings().target
        objection = verdict.objection
        if objection not in ("", self._objection):
            is_usual = is_usual_distrust(trust)
            level = logging.INFO if is_usual else logging.WARNING
            hint = "" if is_usual else " (allow_empty = true would write it)"
            self.agent.logger.log(level, "%s: %s, leaving it unchanged%s", target, objection, hint)
        self._objection = objection
        cause = f"{target} keeps an outdated list: {objection}"
        remedy = "bring a member back; allow_empty = true would write the file all the same"
        self._problem.set(NodeProblem("file", cause, remedy) if verdict.is_problem else None)
