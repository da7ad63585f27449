"""What a drain shows to those who wait for it, and to the readers that take part."""

from collections.abc import Callable, Mapping
from typing import Any, Literal, TypeAlias

from msgspec import Struct

from serfd.base.errors import DrainIncomplete, LastInstance

MEMBER_LIST = "~members"
"""Stands in for the service's name if a reader follows the list of members. That reader may route
to their instances, or be a mere inventory. So the drain of an instance waits for it while it works;
if it is stuck or cannot start, the drain only names it as unconfirmed."""

Stage: TypeAlias = Literal["peers", "checks", "readers", "delay", "done"]

ERROR_CODES: Mapping[Any, str] = {LastInstance: "last-instance", DrainIncomplete: "incomplete"}
"""How clients and other members are told the type of an error."""


class DrainState(Struct, frozen=True):
    """How far `drain` or `undrain` has come."""

    stage: Stage
    """What it waits for: the `peers` that have other instances, this node's `checks`, the
    `readers`, the end of the `delay`, or nothing: `done`."""
    waiting: Mapping[str, str]
    """The members that it waits for, each with the reason."""
    confirmed: tuple[str, ...]
    """The members whose readers have applied the change."""
    unconfirmed: Mapping[str, str]
    """The members that may be readers but cannot confirm, each with the reason."""
    kept: tuple[str, ...]
    """A sentence for each resource that the node could not hand over."""
    text: str
    """One line for people."""
    warnings: tuple[str, ...] = ()
    """A sentence for each resource that loses its quorum when serfd stops on the drained node."""


ShowProgress: TypeAlias = Callable[[DrainState], object]


class MaintenanceChange:
    """An instance or a member has been withdrawn or has returned, and somebody waits for that."""

    def __init__(
        self,
        member: str,
        instance: str,
        report: Callable[[str, bool], None],
        *,
        is_withdrawn: bool,
        share: Callable[[str], None] = lambda _: None,
    ) -> None:
        self.member = member
        """The member's name."""
        self.instance = instance
        """The id of the instance; empty for the whole member."""
        self.is_withdrawn = is_withdrawn
        """False if it has returned."""
        self._report = report
        self._share = share

    def explain(self, why: str, *, is_stuck: bool = False) -> None:
        """Show those who wait why the change is not applied yet.

        `is_stuck`: the reader keeps its old list on purpose, so a forced drain does not wait.
        """
        self._report(why, is_stuck)

    def share(self, name: str) -> None:
        """Declare that this plugin's readers on other members wait for the same work, `name`.

        If this member fails during the drain, the confirmation of one of them then counts for it.
        """
        self._share(name)
