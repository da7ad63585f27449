"""`LongQuestion`: the fields with which each question of a survey begins."""

from typing import Annotated

from msgspec import Meta, Struct


class LongQuestion(Struct, frozen=True, array_like=True):
    """A question whose answer may need several packets. `LongTopic` fills in these fields."""

    serial: int = 0
    offset: Annotated[int, Meta(ge=0)] = 0
