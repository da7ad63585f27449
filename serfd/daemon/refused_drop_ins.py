"""`RefusedDropIns`: the problems of the drop-ins that are faulty.

A faulty drop-in does not stop the daemon. Either it could not be loaded, or its hook `first_tags`,
which gives the node its initial tags, has failed.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence

from serfd.base.problems import NodeProblem, ProblemSet, Report
from serfd.plugin_host.loading.drop_ins import FOLDER, PLUGIN_NAME, DropInRefusal
lazy from serfd.plugin_host.loader import LoadedPlugin

_log = logging.getLogger("serfd.agent")


class RefusedDropIns:
    """Lists a problem for each such file, until a reload finds it corrected or removed."""

    def __init__(self, report: Report) -> None:
        self._problems = ProblemSet(report)
        self._loading_refusals: Sequence[DropInRefusal] = ()
        self._first_tags_refusals: dict[str, tuple[object, DropInRefusal]] = {}
        """By name, the plugin's instance and the failure of its `first_tags`."""
        self._loaded_names: set[str] = set()
        self.unloaded: set[str] = set()
        """The names of the drop-ins that should run, but could not be loaded."""

    @property
    def current(self) -> list[DropInRefusal]:
        """The refusals that are listed now."""
        of_first_tags = (refusal for _, refusal in self._first_tags_refusals.values())
        return [*self._loading_refusals, *of_first_tags]

    def loaded(self, plugins: Sequence[LoadedPlugin], refusals: Sequence[DropInRefusal]) -> None:
        """Take the outcome of the start or of a reload in place of the previous one."""
        # A failure of `first_tags` stays listed only if the reload has kept that plugin object.
        instances = {id(plugin.plugin) for plugin in plugins}
        for name, (instance, _) in list(self._first_tags_refusals.items()):
            if id(instance) not in instances:
                del self._first_tags_refusals[name]
        self._loading_refusals = refusals
        names = {refused.name for refused in refusals if PLUGIN_NAME.fullmatch(refused.name)}
        # If the whole directory is refused, its files are unknown, so the drop-ins that were there
        # before are presumed to be there still.
        if FOLDER in names:
            names |= self._loaded_names | self.unloaded
        self._loaded_names = {plugin.name for plugin in plugins if plugin.found.is_drop_in}
        self.unloaded = names - {plugin.name for plugin in plugins}
        for refusal in refusals:
            _log.error("%s", _cause(refusal))
        self._problems.replace(map(_problem, self.current))

    def first_tags_answered(self, plugin: LoadedPlugin, why: str) -> None:
        """List a plugin whose hook `first_tags` has failed; an empty `why` ends that problem."""
        self._first_tags_refusals.pop(plugin.name, None)
        if why:
            refusal = DropInRefusal(
                plugin.name, f"{why}; it runs without these tags", is_running=True
            )
            self._first_tags_refusals[plugin.name] = plugin.plugin, refusal
            _log.error("%s", _cause(refusal))
        self._problems.replace(map(_problem, self.current))


def _cause(refusal: DropInRefusal) -> str:
    state = "is faulty" if refusal.is_running else "is not loaded"
    return f"drop-in {refusal.name} {state}: {refusal.fault}"


def _problem(refusal: DropInRefusal) -> NodeProblem:
    return NodeProblem(
        "plugin",
        _cause(refusal),
        "fix or remove it, then run serfctl reload",
        "warning" if refusal.is_running else "error",
        subject=refusal.name,
        is_outage=not refusal.is_running,
        may_pass=False,
    )
