"""Enums whose members are equal to the text by which users know them: `Status.ALIVE == "alive"`.

Their hashes are those of ordinary enums, so a set or a dict does not find a member by its text.
"""

from enum import Enum, IntEnum


class TextEnum(Enum):
    """An enum whose values are its texts."""

    @property
    def text(self) -> str:
        """The member as serfd prints it."""
        return str(self._value_)

    def __eq__(self, other: object) -> bool:
        return self._value_ == other if isinstance(other, str) else NotImplemented

    __hash__ = Enum.__hash__


class NumberedTextEnum(IntEnum):
    """An enum whose values are numbers, and whose texts are its names in lower case."""

    def __eq__(self, other: object) -> bool:
        if isinstance(other, str):
            return self._name_.lower() == other
        return int.__eq__(self, other)

    def __ne__(self, other: object) -> bool:
        return not self == other

    __hash__ = int.__hash__
