"""A user's plugin like the README's, for the sweep: it adds members, and removes them."""

from serfd.hooks import Struct, hookimpl


class Settings(Struct):
    forgets: bool = False
    """Whether each instance begins with an empty list, as one in memory does."""
    edit: int = 0


async def change(agent, verb, members=()):
    lines = "".join(f"{each.name}\t{each.ip}\n" for each in members)
    await run(agent, verb, lines)


async def run(agent, verb, lines):
    result = await agent.run(["./mirror", verb], stdin=lines.encode())
    if result.status:
        raise OSError("the mirror refuses")


@hookimpl
async def start(agent, settings):
    if settings.forgets:
        await change(agent, "clear")


@hookimpl
async def member_join(agent, members):
    await change(agent, "add", members)


@hookimpl
async def member_leave(agent, members):
    await change(agent, "remove", members)


member_failed = member_leave
