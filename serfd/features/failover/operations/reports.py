"""What each member reports about a resource, and what follows from the reports of all."""

from collections.abc import Iterable, Mapping, Sequence
from typing import Annotated, Final, TypeAlias

from msgspec import Meta, Struct

from serfd.base.problem_ids import resource_subject
from serfd.base.problems import NodeProblem

RELEASED: Final = "released"
TAKING: Final = "taking"
HELD: Final = "held"
RELEASING: Final = "releasing"
UNHELD: Final = "unheld"
"""The values of `state`. `TAKING` and `RELEASING` last while a resource is started or stopped."""

DECIDING: Final = "deciding"
HANDING_OVER: Final = "handing-over"
DRAINED: Final = "drained"
"""The values of `ResourceReport.drain`."""

WORKS: Final = "works"
FAILS: Final = "fails"
UNTESTED: Final = "untested"
"""The values of `ResourceReport.condition`."""


_STATES = (HELD, TAKING, RELEASING)
"""The states in which a member may be running the resource, the strongest evidence first."""


class ResourceReport(Struct, frozen=True, array_like=True):
    """One member's knowledge of one resource. A later release may only append optional fields."""

    plugin: str
    name: str
    key: bytes
    """The lease's key. It tells apart two resources of one plugin that have the same name."""
    state: str = RELEASED
    """What the member itself does with the resource."""
    holder: str = ""
    since: Annotated[float, Meta(ge=-1e9, le=1e9)] | None = None
    """When `holder` last changed, if the member saw that; on the wire, how many seconds ago."""
    problem: str = ""
    """Why its program fails, or else why nobody holds."""
    quorum: int = 0
    voters: tuple[str, ...] = ()
    # The voters that answer this member.
    answering: tuple[str, ...] = ()
    witnesses: tuple[str, ...] = ()
    why_unmovable: str = ""
    """Why the resource cannot be moved to the member."""
    is_moved: bool = False
    """Whether the member holds because an operator has moved the resource to it."""
    returns_to: str = ""
    """The member that would take the resource from the holder, were it not for that move."""
    kept_because: str = ""
    """Why the member holds although it is drained."""
    leader: str = ""
    """The name of the leading resource, if this one follows another to the same member."""
    drain: str = ""
    """How far a drain of the member has come: `deciding`; `handing-over` until another member has
    started what this one held; `drained`."""
    minds_maintenance: bool = False
    """Whether the resource's `tags` exclude a member that is in maintenance."""
    is_last_resort: bool = False
    """Whether the member is an unfit candidate: it takes the resource only if that is free."""
    is_taken_out: bool = False
    """Whether all candidates are in maintenance, so that the resource need not run."""
    outage_at: float | None = None
    """If the member's start has failed: when that becomes an outage, on the member's own clock."""
    condition: str = WORKS
    """`fails` if the resource has failed on the member, and has worked on none since. Otherwise
    `untested` until a holder that watches it has seen it work."""
    fault: NodeProblem | None = None
    """What the member finds wrong with the resource that it holds. Other members do not get it."""

    @property
    def resource(self) -> tuple[str, str]:
        """The plugin and the name."""
        return self.plugin, self.name

    @property
    def subject(self) -> str:
        """What problems and messages call the resource: `owner db`."""
        return resource_subject(self.plugin, self.name)

    @property
    def is_working(self) -> bool:
        """Whether the member has started the resource, and has no doubt that it works."""
        return self.state == HELD and self.condition == WORKS


class Resource(Struct, frozen=True):
    """Something that one member holds, as `serfctl owner` shows it."""

    plugin: str
    name: str
    holder: str
    """Empty if nobody holds it."""
    state: str
    """`held`; `taking` or `releasing` while a program runs or fails; `unheld`."""
    since: float | None
    """When the holder got it, or the last one lost it, in seconds since 1970; None if unknown."""
    problem: str
    """Why a program fails, or why nobody holds it."""
    quorum: int
    voters: tuple[str, ...]
    """Empty if it has no lease, so that membership alone elects its owner."""
    answering: tuple[str, ...]
    """The voters that answer the holder, or else a candidate."""
    witnesses: tuple[str, ...]
    """The voters that never hold."""
    moved: bool
    """Whether the holder has it because of a move."""
    returns_to: str
    """The member that takes it back when the effect of that move ends; empty if none does."""


class ResourceList(Struct, frozen=True):
    """The resources of a cluster, as far as its members tell."""

    resources: list[Resource]
    silent: list[str]
    """The living members that did not answer."""
    older: list[str]
    """The members that cannot be asked: Serf's agents."""


Reports: TypeAlias = dict[str, ResourceReport]
"""The reports about one resource, by member."""


def by_resource(reports: Mapping[str, Iterable[ResourceReport]]) -> list[Reports]:
    """Sort the reports of members by their resource.

    db1 and db2 have a resource `backup`, and so have web1 and web2, with other `tags`. The keys are
    the same, but these are two resources, because no candidate votes on both.
    """
    found: dict[tuple[str, str, bytes], list[tuple[set[str], Reports]]] = {}
    for member, own in sorted(reports.items()):
        # While a reload replaces a lease there are two; the one that runs the resource counts.
        for report in sorted(own, key=lambda lease: lease.state != RELEASED):
            groups = found.setdefault((*report.resource, report.key), [])
            # A witness may vote on both resources, so it links nothing. Reports without voters
            # share the name "", and so count as one resource. A report merges all groups that it
            # overlaps.
            voters = set(report.voters).difference(report.witnesses) or {""}
            same = {member: report}
            for group in [earlier for earlier in groups if earlier[0] & voters]:
                groups.remove(group)
                voters, same = voters | group[0], group[1] | same
            groups.append((voters, same))
    return [same for _, groups in sorted(found.items()) for _, same in groups]


def conclude(reports: Reports, date: float) -> Resource:
    """Return what the reports about one resource say; `date` is now, in seconds since 1970."""
    running = [name for state in _STATES for name in reports if reports[name].state == state]
    # Hearsay names a holder that has sent no report, because it is out of reach. What others say
    # about a member that has reported is ignored, since it may be outdated.
    hearsay = [
        report for report in reports.values() if report.holder and report.holder not in reports
    ]
    # A member's word about itself counts most, unless it is only stopping while a voter names
    # another holder. Otherwise the report of the member that hears the most voters counts.
    if running and not (hearsay and reports[running[0]].state == RELEASING):
        holder = running.pop(0)
        best = reports[holder]
        state = best.state
    else:
        best = max(hearsay or reports.values(), key=lambda report: len(report.answering))
        holder, state = (best.holder, HELD) if hearsay else ("", UNHELD)
    return Resource(
        plugin=best.plugin,
        name=best.name,
        holder=holder,
        state=state,
        since=None if best.since is None else date - best.since,
        problem=_problem(reports, best, running),
        quorum=best.quorum,
        voters=best.voters,
        answering=best.answering,
        witnesses=best.witnesses,
        moved=best.is_moved,
        returns_to=best.returns_to,
    )


def _problem(reports: Reports, best: ResourceReport, others: Sequence[str]) -> str:
    """Join the problem in `best` with a note on each of `others`, which may also be running it."""
    # If `best` is the report of one of `others`, the loop below adds its problem.
    is_listed = any(reports[name] is best for name in others)
    problems = [best.problem] if best.problem and not is_listed else []
    for name in others:
        other = reports[name]
        text = f"also {other.state} on {name}"
        problems.append(f"{text}: {other.problem}" if other.problem else text)
    return "; ".join(problems)
