"""What is known of past deploys, and which version each member has; for clients and plugins.

In a deploy, each member takes a service out of use, runs a job that installs a version, and returns
the service when it is healthy. The members take turns, `at_once` at a time.
"""

from msgspec import Struct


class MemberStep(Struct, frozen=True, omit_defaults=True):
    """How far one member has come in one deploy."""

    step: str
    """`waiting`, `draining`, `running`, `checking`, `returning`, `done`, `skipped` or `failed`."""
    text: str = ""
    """For people: what the member is doing, or why it has failed."""


class DeployRecord(Struct, frozen=True):
    """One deploy, without its arguments."""

    id: str
    job: str
    version: str
    """What the job's setting `version` shows of the arguments; empty without that setting."""
    author: str
    """Who has asked for it, such as `ada on n1`, as the client says; empty if that is unknown."""
    time: float
    """When it began, in seconds since 1970."""
    result: str
    """`running`, `succeeded` or `failed`."""
    members: dict[str, MemberStep]
    """The members that it is for, by their names."""
    left_out: list[str] = []
    """The members that counted as failed when it began."""
    catch_ups: dict[str, MemberStep] = {}
    """The members that have later run its job by themselves, for `converge`."""


class MemberVersion(Struct, frozen=True):
    """What one member has installed of a service."""

    deploy: str
    """The id of the deploy whose job has last run there; empty if none is known to have."""
    version: str
    state: str
    """`current`: it has the last deploy that has succeeded. `behind`: it has missed that one.
    `ahead`: it has a newer one that is running or has failed. `incomplete`: the job is running
    there, or has failed. `unknown`: no deploy has succeeded yet."""


class ServiceDeploys(Struct, frozen=True):
    """The last deploys of one service, and what its members have installed."""

    service: str
    versions: dict[str, MemberVersion]
    """By the member's name. A plugin reports only its own member, if deploys include that."""
    deploys: list[DeployRecord] = []
    """The newest comes first."""


class ClusterDeploys(Struct, frozen=True):
    """What `serfctl deploys` shows. All lists of names are sorted."""

    services: list[ServiceDeploys]
    unknown: list[str]
    """Members that the listed deploys were for, and that have not said what they have installed:
    they are silent, have failed, or run Serf."""
    silent: list[str]
    """Members that count as alive, but have not answered."""
