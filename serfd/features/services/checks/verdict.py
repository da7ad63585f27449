"""The status of one check, which changes only after several results that agree."""

from typing import Final, Literal, NamedTuple

from serfd.base.text import cut, is_printable
from serfd.base.text_enums import NumberedTextEnum
from serfd.config.outside_secrets import without_outside_secrets
from serfd.events import HEALTHS

_TEXTS: Final = ("passing", "warning", "critical")

NOTE_MAX = 200
"""Characters of a note; the rest is cut off."""


class Health(NumberedTextEnum):
    """How well something works; the highest of several is the worst.

    It compares with the text of `Instance.health`, where `"maint"` is worse than `CRITICAL`:
    `instance.health == Health.CRITICAL`, `instance.health >= Health.WARNING`.
    """

    PASSING = 0
    WARNING = 1
    CRITICAL = 2

    @property
    def text(self) -> Literal["passing", "warning", "critical"]:
        """The value of a tag."""
        return _TEXTS[self]

    def __lt__(self, other: int | str) -> bool:
        return int(self) < _rank(other)

    def __le__(self, other: int | str) -> bool:
        return int(self) <= _rank(other)

    def __gt__(self, other: int | str) -> bool:
        return int(self) > _rank(other)

    def __ge__(self, other: int | str) -> bool:
        return int(self) >= _rank(other)


def _rank(health: int | str) -> int:
    if not isinstance(health, str):
        return +health  # a plain number, even of a `Health`
    if health not in HEALTHS:
        raise TypeError(f"{health!r} is no health, expected {', '.join(HEALTHS)}")
    return HEALTHS.index(health)


class Finding(NamedTuple):
    """The result of a check that has run once, or that another program has reported."""

    health: Health
    note: str = ""
    """What was found, one line."""


class Verdict:
    """The status of a check."""

    def __init__(self) -> None:
        self.health: Health | None = None
        """None before the first result, which decides alone."""
        self.latest = Finding(Health.CRITICAL, "no result yet")
        self.confirmed = self.latest
        """The latest result that has agreed with the status."""
        self._latest_warning = self.latest
        self._critical_in_a_row = 0
        self._streak = 0
        """How many of the last results were worse than the status; if negative, better."""

    @property
    def status(self) -> Health:
        """The status that counts: critical before the first result."""
        return Health.CRITICAL if self.health is None else self.health

    def add(self, finding: Finding, *, failures: int = 1, successes: int = 1) -> None:
        """Take a result into account.

        It takes `failures` consecutive results that are worse than the status to change it, or
        `successes` that are better. It becomes critical only if all those failures were critical.
        """
        self.latest = finding
        if finding.health is Health.CRITICAL:
            self._critical_in_a_row += 1
        else:
            self._critical_in_a_row = 0
        if finding.health is Health.WARNING:
            self._latest_warning = finding
        if self.health is None or finding.health == self.health:
            self.health = finding.health
            self._streak = 0
        elif finding.health > self.health:
            self._streak = max(self._streak, 0) + 1
        else:
            self._streak = min(self._streak, 0) - 1
        if self._critical_in_a_row >= failures or self._streak <= -successes:
            self.health = finding.health
            self._streak = 0
        elif self._streak >= failures:
            self.health = Health.WARNING
            self.confirmed = self._latest_warning
            self._streak = 0
        if finding.health == self.health:
            self.confirmed = finding


def one_line(text: str) -> str:
    """Return the text without control characters and secrets, at most `NOTE_MAX` characters."""
    text = without_outside_secrets(text)[: NOTE_MAX + 1]
    if not is_printable(text):
        text = "".join(c if is_printable(c) else " " for c in text)
    return cut(text.strip(), NOTE_MAX)
