"""`/v1/resources`: what `serfctl owner` shows and does."""

import math
from collections.abc import Sequence
from typing import Literal

from msgspec import structs

from serfd.hooks import HttpAnswer, Struct
from serfd.hooks._bundled import timestamp

from .access import Right
from .encoding import answer_json
from .router import Call, Route, seconds_of


class ResourceJson(Struct):
    """Something that one member holds."""

    plugin: str
    name: str
    holder: str | None
    state: Literal["held", "taking", "releasing", "unheld"]
    since: str | None
    """When the holder got it, or the last one lost it; null if that is not known."""
    problem: str
    """Why a program fails, or why nobody holds it."""
    quorum: int
    voters: Sequence[str]
    answering: Sequence[str]
    """The voters that answer the holder, or else a candidate."""
    witnesses: Sequence[str]
    moved: bool
    """Whether the holder has it because of a move."""
    returns_to: str | None
    """The member that takes it back when the holder restarts, fails or gives it up."""


class ResourceList(Struct):
    """The resources of the cluster."""

    resources: Sequence[ResourceJson]
    silent: Sequence[str]
    """The living members that did not answer."""
    older: Sequence[str]
    """The members that cannot be asked: Serf's agents."""


class MoveBody(Struct, kw_only=True, forbid_unknown_fields=True):
    """A resource and the member that is to hold it."""

    name: str
    """NAME, or PLUGIN:NAME."""
    to: str
    timeout: str = "60s"


async def _list(call: Call) -> HttpAnswer:
    found = await call.agent.resources.survey()
    return answer_json(ResourceList([*map(_json, found.resources)], found.silent, found.older))


async def _move(call: Call) -> HttpAnswer:
    wanted = call.body(MoveBody)
    timeout = seconds_of(wanted.timeout, math.inf)
    moved = await call.agent.resources.move(wanted.name, wanted.to, timeout=timeout)
    return answer_json(_json(moved))


def _json(resource: Struct) -> ResourceJson:
    fields = structs.asdict(resource)
    since = None if fields["since"] is None else timestamp(fields["since"])
    names = {field: fields[field] or None for field in ("holder", "returns_to")}
    return ResourceJson(**{**fields, **names, "since": since})


ROUTES = [
    Route(
        "GET", "/v1/resources", Right.READ, _list,
        "The resources of the cluster, each with its holder and its voters",
        returns=ResourceList,
    ),
    Route(
        "POST", "/v1/resources/move", Right.ADMIN, _move,
        "Hand a resource over to a member and wait; if that fails, the status is 409",
        body=MoveBody, returns=ResourceJson,
    ),
]  # fmt: skip
