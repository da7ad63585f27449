"""Enums whose members are equal to the text by which users know them: `Status.ALIVE == "alive"`.

They also print and hash as that text, so a set or a dict finds a member by its text. It does not
find one by its number.
"""

from enum import Enum, IntEnum

_NUMBER_FORMATS = tuple("bcdeEfFgGnoxX%")
"""The endings of a format that asks for a number."""


class TextEnum(Enum):
    """An enum whose values are its texts."""

    @property
    def text(self) -> str:
        """The member as serfd prints it."""
        return str(self._value_)

    def __eq__(self, other: object) -> bool:
        return self._value_ == other if isinstance(other, str) else NotImplemented

    def __hash__(self) -> int:
        return hash(self._value_)

    def __str__(self) -> str:
        return self.text


class NumberedTextEnum(IntEnum):
    """An enum whose values are numbers, and whose texts are its names in lower case."""

    def __eq__(self, other: object) -> bool:
        if isinstance(other, str):
            return self._name_.lower() == other
        return int.__eq__(self, other)

    def __ne__(self, other: object) -> bool:
        return not self == other

    def __hash__(self) -> int:
        return hash(self._name_.lower())

    def __str__(self) -> str:
        return self._name_.lower()

    def __format__(self, form: str) -> str:
        return format(int(self) if form.endswith(_NUMBER_FORMATS) else str(self), form)
