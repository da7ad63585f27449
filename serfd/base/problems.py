"""What the operator is told: current problems, and entries of the history.

A component lists a `NodeProblem` through a `ProblemSlot` or a `ProblemSet`, as a rule. `serfctl
status` and alerts show the listed problems.
"""

from collections.abc import Callable, Hashable, Iterable, MutableMapping
from typing import Any, Literal, Protocol, TypeAlias

from msgspec import Struct

from serfd.base.denials import REMEDY
from serfd.base.problem_ids import problem_id, resource_of
from serfd.base.text import cut, escape_line, is_printable

Severity: TypeAlias = Literal["error", "warning"]

TEXT_MAX = 512
"""Characters that are kept of a cause, a remedy or an entry."""
PRINTED = "; it printed: "
"""In a cause, this comes before a program's output, which not every client may see."""


class NodeProblem(Struct, frozen=True):
    """Something that is wrong now."""

    kind: str
    """One word for programs: `udp`, `key`, `check`, `file` …"""
    cause: str
    remedy: str
    severity: Severity = "warning"
    """With an error, the node does not work as a member should."""
    nodes: tuple[str, ...] = ()
    """Where to apply the remedy; two nodes if either may be at fault."""
    subject: str = ""
    """What the problem is about, such as the name of a job or a resource.

    The kind, the subject and the member identify a problem even if its cause is reworded.
    """
    is_outage: bool = False
    """Whether something that should run does not. `serfctl status -all -strict` then fails."""
    may_pass: bool = True
    """Whether the problem can end by itself, so that a person need not be told at once."""
    due_to: str = ""
    """The kind and the subject of the problem that this one follows from, such as `member n3`.

    While that one is listed, `serfctl status -all` shows this one beneath it, and a chat gets
    only that one.
    """


class HistoryEntry(Struct, frozen=True, gc=False):
    """Something that happened, as this node saw it."""

    time: float
    """Seconds since 1970."""
    kind: str
    member: str
    text: str


class Diagnosis(Struct, frozen=True):
    """The result of `serfctl doctor`."""

    findings: list[NodeProblem]
    tested: list[str]
    """The members and seeds that the doctor has tested."""
    untested: list[str]
    """What could not be tested, and why."""
    advice: list[NodeProblem] = []
    """Warnings about settings that work, but are unsafe."""


class PluginChange(Struct, frozen=True, rename="pascal"):
    """What a reload has done with one plugin."""

    name: str
    change: Literal["loaded", "replaced", "reconfigured", "unchanged", "removed"]
    hooks: list[str] = []
    warnings: list[str] = []
    keeps_in_step: bool = False
    """Whether the plugin uses `keep_in_step`."""


class Reloaded(Struct, frozen=True):
    """The outcome of a reload."""

    error: str = ""
    """Why it has failed; empty if it has not."""
    needs_restart: list[str] = []
    """The settings that differ from those of the start, and that no reload applies."""
    refused: dict[str, str] = {}
    """Why each file of `drop_in_dir` that does not run as it is was refused, by its name."""
    plugins: list[PluginChange] = []
    failed_stops: dict[str, str] = {}
    """The error of each replaced or removed plugin that has failed to stop."""


Report: TypeAlias = Callable[[NodeProblem], Callable[[], None]]
"""A function that lists a problem, and returns another function that takes it off the list."""


class ProblemSlot:
    """Lists at most one problem of a component at a time; a new problem replaces the last one."""

    def __init__(self, report: Report | None = None) -> None:
        self._report = report
        self._withdraw: Callable[[], None] | None = None
        self.current: NodeProblem | None = None

    def connect(self, report: Report) -> None:
        """List this slot's problem with `report` from now on, if the slot was made without one."""
        self._report = report
        self._withdraw = None if self.current is None else report(self.current)

    def set(self, problem: NodeProblem | None) -> None:
        """Replace the problem; None ends it."""
        if problem != self.current:
            self.current = problem
            if self._withdraw is not None:
                self._withdraw()
            if self._report is not None:
                self.connect(self._report)


class ProblemSet:
    """The problems that a component has at a time, each under a key of the component's choice."""

    def __init__(self, report: Report) -> None:
        """`report` lists one problem; a plugin passes `agent.report_problem`."""
        self._report = report
        self._slots: dict[Hashable, ProblemSlot] = {}

    @property
    def current(self) -> dict[Hashable, NodeProblem]:
        """The problems that are listed now, by their keys."""
        return {key: slot.current for key, slot in self._slots.items() if slot.current is not None}

    def set(self, key: Hashable, problem: NodeProblem | None) -> None:
        """List a problem in place of the one that had this key; None ends that one."""
        if problem is not None:
            self._slots.setdefault(key, ProblemSlot(self._report)).set(problem)
        elif key in self._slots:
            self._slots.pop(key).set(None)

    def replace(self, problems: Iterable[NodeProblem]) -> None:
        """List these problems and end all others. Each problem is its own key.

        A problem that is listed already stays listed without an interruption.
        """
        wanted = dict.fromkeys(problems)
        for key in [key for key in self._slots if key not in wanted]:
            self.set(key, None)
        for problem in wanted:
            self.set(problem, problem)


class _Listed(Protocol):
    @property
    def kind(self) -> str: ...
    @property
    def subject(self) -> str: ...
    @property
    def is_outage(self) -> bool: ...
    @property
    def due_to(self) -> str: ...


class Causes:
    """Finds the problems that need no mention of their own, because their cause is listed too."""

    def __init__(self, listed: Iterable[_Listed]) -> None:
        self._is_outage: dict[str, bool] = {}
        """Whether it is an outage, for each problem that follows from no other, by its id."""
        for problem in listed:
            if not problem.due_to:  # so that no two problems can hide each other
                name = problem_id(problem.kind, problem.subject)
                self._is_outage[name] = problem.is_outage or self._is_outage.get(name, False)

    def explain(self, problem: _Listed) -> bool:
        """Whether a problem's cause is listed. Only an outage can explain another outage."""
        is_outage = self._is_outage.get(problem.due_to)
        return is_outage is not None and (is_outage or not problem.is_outage)


def unheld_resource(problem: NodeProblem) -> tuple[str, str] | None:
    """Return the plugin and the name of the resource that a problem says runs nowhere."""
    is_unheld = problem.is_outage and problem.kind in ("owner", "quorum")
    return resource_of(problem.subject) if is_unheld else None


def printable(text: str) -> str:
    """Return the text as one line without control characters, cut to `TEXT_MAX` characters."""
    is_fine = len(text) <= TEXT_MAX and is_printable(text)
    return text if is_fine else cut(escape_line(text), TEXT_MAX)


def with_printable_text(problem: NodeProblem, nodes: Iterable[str]) -> NodeProblem:
    """Return the problem with these `nodes`, and with its texts as `printable` returns them."""
    # Not `replace`, which would keep the further fields of a plugin's subclass.
    return NodeProblem(
        printable(problem.kind),
        printable(problem.cause),
        printable(problem.remedy),
        problem.severity,
        tuple(nodes),
        printable(problem.subject),
        bool(problem.is_outage),
        bool(problem.may_pass),
        printable(problem.due_to),
    )


def urgency(problem: NodeProblem) -> tuple[bool, bool]:
    """Return the key that sorts errors before warnings, and outages first among each of them."""
    return problem.severity != "error", not problem.is_outage


def unwritable(cause: str) -> NodeProblem:
    """Return the problem of a file that cannot be written."""
    # The unit cannot recreate its own state directory; systemd does that at each start.
    remedy = (
        "check the free space, and the directory's owner and mode; if it is missing, create it "
        f"and restart serfd; {REMEDY}"
    )
    return NodeProblem("file", cause, remedy)


class Retraction:
    """A callable that withdraws one report, such as a problem, from the mapping that lists it.

    The object is itself the report's key in that mapping. For a plugin with `own_process`, the
    daemon calls it when the plugin's process ends.
    """

    def __init__(self, reported: MutableMapping[Retraction, Any]) -> None:
        self._reported = reported

    def __call__(self) -> None:
        self._reported.pop(self, None)
