"""The state of the whole cluster, for clients and plugins."""

from msgspec import Struct

from serfd.agent.outages.outage import Outage
from serfd.base.problems import Severity


class ClusterProblem(Struct, frozen=True):
    """A `NodeProblem` that one or more members have."""

    kind: str
    cause: str
    remedy: str
    severity: Severity
    members: list[str]
    """The members that report the problem."""
    nodes: list[str]
    """Where to apply the remedy, if either may be at fault; empty: on each of `members`."""
    subject: str = ""
    """What the problem is about, such as the name of a job or a resource."""
    is_outage: bool = False
    """Whether something that should run does not."""
    may_pass: bool = True
    """Whether the problem can end by itself."""
    due_to: str = ""
    """The kind and the subject of the problem that this one follows from, if that is listed too.
    `member n3` is one of `failed`, and `instance web/web-1 on n2` one of `outages`."""


class ClusterMaintenance(Struct, frozen=True):
    """Something that one or more members have withdrawn, for the same reason."""

    name: str
    """The id of an instance or the name of a service, as `drain` takes it; empty: the member."""
    author: str
    """`operator`, `deploy` or `shutdown`; empty if the member has not answered."""
    by: str
    """Who has asked for it from elsewhere, such as `alice on n1`; empty if that is not known."""
    reason: str
    is_ending: bool
    """Whether it ends as soon as the checks pass."""
    members: list[str]


class ClusterDeploy(Struct, frozen=True):
    """A rolling deploy that is under way."""

    run: str
    job: str
    steps: dict[str, str]
    """By member that is not done: `waiting`, `draining`, `running`, `checking` or `returning`."""


class ClusterNote(Struct, frozen=True):
    """A note about one plugin's events that wait for a person. It is no problem."""

    text: str
    members: list[str]


class ClusterStatus(Struct, frozen=True):
    """What the members say about themselves. All lists of names are sorted."""

    problems: list[ClusterProblem]
    """The problems that members report about themselves; errors first, then outages."""
    maintenance: list[ClusterMaintenance]
    """What is in maintenance, except for what the deploys under way have withdrawn."""
    deploys: list[ClusterDeploy]
    answered: int
    """How many members have answered, this node included."""
    silent: list[str]
    """Members that count as alive, but have not answered."""
    older: list[str]
    """Members that run Serf, and so do not know the question."""
    failed: list[str]
    """Members that have failed, also before a restart of this node, and were not asked."""
    omitted: dict[str, int]
    """By member, how many of its problems and withdrawals were too many for its answer."""
    outages: list[Outage] = []
    """The members, services and instances that are down, as the node that was asked sees them.
    Whatever else is down is among `problems`, with `is_outage`."""
    doubt: str = ""
    """Why that node cannot tell what is down, so that `outages` is empty; empty if it can."""
    expected_instances: dict[str, int] = {}
    """By service, how many instances that node expects, or a member that reports too few."""
    switched_off: list[str] = []
    """Members that have gone away during their maintenance, and do not count as down. They are
    among `failed` too, unless they have left for a reboot. Empty while there is a `doubt`."""
    notes: list[ClusterNote] = []
    """Doubts about plugins, such as lost events or a long wait."""
    reaped: list[str] = []
    """Members that have been missing for longer than `reconnect_timeout`, and are not forgotten."""
