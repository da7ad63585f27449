"""The question by which daemons ask each other for their reports about resources, and its answers.

The same question also carries a move to the member that is asked, and news of a failed start.
docs/spec/leases.md has the messages. A daemon without resources never loads this module; its core
sends an empty answer.
"""

from collections.abc import Mapping, Sequence
from typing import Annotated, NamedTuple

from msgspec import Meta, Struct

from serfd.agent.asking import NoAnswer
from serfd.features.failover.operations.reports import ResourceReport


class ReportsQuestion(Struct, frozen=True, array_like=True):
    """A question for the reports about one resource; without a name, about all."""

    plugin: str = ""
    name: str = ""
    chosen_for: Annotated[float, Meta(ge=0, le=60)] = 0.0
    """For so many seconds, the member is to try and get the resource."""
    serial: int = 0
    """The same for all parts of one answer."""
    offset: Annotated[int, Meta(ge=0)] = 0
    move: int = 0
    """The same for all questions of one move."""
    outage_in: Annotated[float, Meta(ge=0)] | None = None
    """If the asker has failed to start the resource: the seconds until that is an outage."""


class Survey(NamedTuple):
    """The answers of several members."""

    reports: dict[str, Sequence[ResourceReport]]
    silent: list[str]
    older: list[str]
    """The members that run Serf."""

    def about(self, key: bytes) -> list[ResourceReport]:
        """Return all members' reports about the lease with this key."""
        return [report for own in self.reports.values() for report in own if report.key == key]

    @classmethod
    def of(cls, answers: Mapping[str, list[ResourceReport] | NoAnswer]) -> Survey:
        """Sort the asked members by how they have answered."""
        result = cls({}, [], [])
        for member, answer in answers.items():
            match answer:
                case NoAnswer.SILENT:
                    result.silent.append(member)
                case NoAnswer.TOO_OLD:
                    result.older.append(member)
                case NoAnswer.ABSENT:  # its serfd runs, but has no resources
                    result.reports[member] = ()
                case reports:
                    result.reports[member] = reports
        return result
