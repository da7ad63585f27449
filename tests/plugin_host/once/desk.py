"""The plugin of the tests of `once`."""

from serfd.hooks import hookimpl


class Desk:
    """A ticket system, and a plugin that reports every event to it."""

    def __init__(self):
        self.tickets, self.begun, self.errors, self.seconds = [], [], {}, 0
        self.hangs = set()
        """The members on which the hook never returns."""

        def hook_for(kind):
            async def hook(_, agent, members):
                await self.open(agent, [f"{kind} {each.name}" for each in members])

            return hookimpl(hook)

        async def user_event(_, agent, event):
            await self.open(agent, [event.payload.decode() or event.name])

        kinds = "join", "leave", "failed", "update", "reap"
        hooks = {f"member_{kind}": hook_for(kind) for kind in kinds}
        self.plugin = type("Tickets", (), {"user_event": hookimpl(user_event), **hooks})

    async def open(self, agent, tickets):
        self.begun.append(agent.name)
        if agent.name in self.hangs:
            await agent.sleep(1e6)
        if self.seconds:
            await agent.sleep(self.seconds)
        if agent.name in self.errors:
            raise self.errors[agent.name]
        self.tickets += tickets
