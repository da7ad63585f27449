"""A user's plugin like the README's, for the sweep: it adds members, and removes them."""

from serfd.hooks import Struct, hookimpl


class Settings(Struct):
    forgets: bool = False
    """Whether each instance begins with an empty list, as one in memory does."""
    edit: int = 0


async def change(agent, verb, members=()):
    names = "".join(f"{each.name}\n" for each in members)
    result = await agent.run(["./mirror", verb], stdin=names.encode())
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
