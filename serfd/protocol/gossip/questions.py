"""The types in which plugins see questions. `extensions/questions.py` sends and answers them.

Nothing in this package uses them. They are here so that the core can name them without importing
an extension.
"""

from collections.abc import Callable
from typing import NamedTuple, TypeAlias


class Question(NamedTuple):
    """A question from or to another member."""

    member: str
    payload: bytes
    seq: int = 0
    """Identifies a question that has arrived."""
    with_alive: bool = False
    """Whether the sender's own rumour goes first, so that the member has its latest tags."""


Answered: TypeAlias = Callable[[Question, bytes | None], None]
"""Gets a question and its answer; None from a member that knows no questions."""


class Questioner(NamedTuple):
    """The functions of one plugin, which a `Notify` calls."""

    asked: Callable[[Question], None]
    answered: Answered
    """Gets the answers to the questions that were sent without a function of their own."""
