"""Write down which members failed, and when that was noticed."""

from collections.abc import Sequence
from datetime import UTC, datetime

from serfd.hooks import Agent, Member, Struct, hookimpl


class Settings(Struct, frozen=True, kw_only=True):
    file: str


@hookimpl
async def member_failed(members: Sequence[Member], agent: Agent, settings: Settings) -> None:
    names = " ".join(member.name for member in members)
    await agent.in_thread(append, settings.file, f"{datetime.now(UTC)} {names}\n")


def append(file: str, line: str) -> None:
    with open(file, "a") as notebook:
        notebook.write(line)
