"""A plugin that writes down every event and query it gets: `TIME WHAT NAME`, one a line."""

import time
from collections.abc import Sequence
from pathlib import Path

from serfd.hooks import Agent, Member, Query, UserEvent, hookimpl


def _note(agent: Agent, what: str, name: str) -> None:
    with Path(__file__).with_name(f"{agent.name}.ledger").open("a") as file:
        print(f"{time.time():.3f}", what, name, file=file)


@hookimpl
def user_event(event: UserEvent, agent: Agent) -> None:
    _note(agent, "user-event", event.name)


@hookimpl
def query(query: Query, agent: Agent) -> str:
    _note(agent, "query", query.name)
    return "noted"


@hookimpl
def member_join(members: Sequence[Member], agent: Agent) -> None:
    for member in members:
        _note(agent, "member-join", member.name)


@hookimpl
def member_leave(members: Sequence[Member], agent: Agent) -> None:
    for member in members:
        _note(agent, "member-leave", member.name)


@hookimpl
def member_failed(members: Sequence[Member], agent: Agent) -> None:
    for member in members:
        _note(agent, "member-failed", member.name)
