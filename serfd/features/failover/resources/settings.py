"""The settings of a resource with one holder, which plugins extend with their own."""

from typing import Literal

from msgspec import Struct

from serfd.agent.view.selection import Selection
from serfd.config.commands import Command
from serfd.config.durations import AUTO_SECONDS, Seconds, SecondsOrAuto
from serfd.features.failover.election.owners import Owners
from serfd.features.failover.election.rules import check_lease, check_voters, quorum_size
from serfd.features.failover.holding.holder import TIMEOUT
from serfd.features.failover.protocol.terms import ALLOWANCE, TERM
from serfd.features.toolkit.common_settings import common_settings
from serfd.plugin_host.api.plugin_agent import PluginAgent

RESTART_WAIT_MAX = 3600.0
"""The highest allowed value of the setting `wait_for_restart`, in seconds."""

_OWN_KEYS = ("gained", "lost", "timeout", "follows", "repeat_gained")
"""The settings that a resource with `follows` may set itself; it takes all others from the leader
of its group."""
_YIELDING_KEYS = ("requires", "give_up_after", "wait_for_restart", "assume_restart")
"""The settings that a plugin's subclass of `ResourceSettings` may redefine with a meaning of its
own. serfd then uses their defaults."""


class OwnedSettings(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The settings of a resource that belongs to one member, common to all plugins."""

    gained: Command = ()
    """A program to run when this node becomes the holder, and again until it succeeds."""

    lost: Command = ()
    """A program to run when this node is no longer the holder, and again until it succeeds."""

    timeout: Seconds = Seconds(TIMEOUT)
    """How long `gained` or `lost` may run. While `lost` fails, the next holder waits this long."""

    tags: dict[str, str] = {}
    """Only members with these tags may hold the resource; each value is a regular expression that
    must match whole."""

    settle: Seconds = Seconds(10.0)
    """How long a member must have been in the cluster before it may replace the holder."""

    quorum: int | str = 0
    """The votes that a member needs to hold the resource: a number, or `"majority of 5"`."""

    prefer: tuple[str, ...] = ()
    """The names of members that hold the resource whenever they are present, best one first."""

    sticky: bool = False
    """Whether the resource stays with its holder when a better-placed member returns."""

    lease: Seconds = Seconds(TERM)
    """With `quorum`: how long the holder keeps the resource when no quorum answers it."""

    allowance: Seconds = Seconds(ALLOWANCE)
    """With `quorum`: how long the next holder waits after the old holder's `lease` has expired, so
    that the old one can stop the resource."""

    witnesses: tuple[str, ...] = ()
    """The names of members that vote for `quorum` but never hold the resource. They need no
    settings."""

    alone_after: Seconds = Seconds(0.0)
    """Without `quorum`: a node that meets no member for this long after its start takes the
    resource alone."""

    def __post_init__(self) -> None:
        """Check the values that types cannot describe."""
        if self.timeout <= 0:
            raise ValueError("timeout must be longer than 0")
        if self.settle < 0:
            raise ValueError("settle must not be negative")
        common = _common(self)
        check_voters(self.quorum, common.witnesses, common.alone_after, self.prefer)
        check_lease(common.lease, common.allowance)
        Selection(tags=self.tags)  # built only to check the regular expressions

    def owners(self, agent: PluginAgent) -> Owners:
        """Return a new `Owners`, which elects the resource's owner by these settings."""
        common = _common(self)
        # The registry of services must know that some checks may pass only on a resource's holder.
        agent.registry.expect_resources()
        return Owners(
            agent,
            tags=self.tags,
            settle=self.settle,
            quorum=self.quorum,
            prefer=self.prefer,
            sticky=self.sticky,
            lease=common.lease,
            allowance=common.allowance,
            witnesses=common.witnesses,
            alone_after=common.alone_after,
        )


def _common(settings: OwnedSettings) -> OwnedSettings:
    """Return the settings, with the default for each field that a subclass has redefined."""
    # A plugin's subclass may declare a field such as `lease` with a meaning of its own, which serfd
    # must not read as its setting.
    if type(settings) is OwnedSettings:
        return settings
    return common_settings(settings, OwnedSettings(), shared=())


class ResourceSettings(OwnedSettings, frozen=True, kw_only=True):
    """The settings of an `OwnedResource`."""

    requires: tuple[str, ...] = ()
    """Names of checks or services. If one fails, the resource moves to a candidate on which all
    pass."""

    give_up_after: SecondsOrAuto = AUTO_SECONDS
    """The resource moves to another candidate if it has not worked for this long; 0: never.
    `"auto"`: after a minute, but a `check` or a follower that fails does not count."""

    wait_for_restart: Seconds = Seconds(0.0)
    """How long other members leave the resource to a holder whose serfd has stopped cleanly."""

    assume_restart: bool = False
    """Whether `wait_for_restart` also holds for members that were stopped when the holder went
    down."""

    follows: str = ""
    """The name of another resource. This one runs on the same member, starts after it and stops
    before it."""

    rank: Command = ()
    """A program that prints a number. At a failover, the candidate with the highest takes over."""

    rank_timeout: Seconds = Seconds(2.0)
    """How long `rank` may run. A candidate on which it takes longer comes last."""

    repeat_gained: bool | Literal["auto"] = "auto"
    """Without `quorum`: whether the remaining holder runs `gained` again when a partition heals.
    `true`: also when a voter joins, restarts or was briefly silent."""

    def __post_init__(self) -> None:
        """Check the values that types cannot describe."""
        super().__post_init__()
        if self.rank_timeout <= 0:
            raise ValueError("rank_timeout must be longer than 0")
        if self.repeat_gained is True and not self.gained:
            raise ValueError("repeat_gained is set, but gained is missing")
        if self.repeat_gained is True and quorum_size(self.quorum) > 1:
            raise ValueError("repeat_gained cannot be set together with quorum")
        common = common_resource_settings(self)
        if not all(common.requires):
            raise ValueError("requires has an empty name, expected those of checks or services")
        if common.give_up_after < 0 and common.give_up_after != AUTO_SECONDS:
            raise ValueError("give_up_after must not be negative")
        wait = common.wait_for_restart
        if not 0 <= wait <= RESTART_WAIT_MAX:
            raise ValueError(
                f"wait_for_restart is {wait:g} s, expected 0 to {RESTART_WAIT_MAX:g} seconds"
            )
        if common.assume_restart and not (wait or self.follows):
            raise ValueError("assume_restart is set, but wait_for_restart is missing")
        for key in ResourceSettings.__struct_fields__ if self.follows else ():
            if key == "give_up_after" and not common.give_up_after:
                continue  # true of any follower: only its leader gives up
            if key not in _OWN_KEYS and getattr(common, key) != getattr(ResourceSettings(), key):
                raise ValueError(
                    f"{key} cannot be set together with follows: the group has that of its leader"
                )


def common_resource_settings(settings: ResourceSettings) -> ResourceSettings:
    """Return the settings, with the default for each field that a subclass has redefined."""
    if type(settings) is ResourceSettings:
        return settings
    # A subclass may redeclare these to change their defaults, and serfd still uses their values.
    shared = set(ResourceSettings.__struct_fields__).difference(_YIELDING_KEYS)
    return common_settings(settings, ResourceSettings(), shared)
