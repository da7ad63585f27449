"""A plugin with `once` whose calls a test can hold up or break, by their payloads."""

from serfd.client.envelopes import envelope
from serfd.hooks import hookimpl


class Site:
    """Members whose hook notes its calls, and does not end for a payload in `slow`."""

    def __init__(self, cluster, on=None, **table):
        self.cluster, self.calls, self.slow = cluster, [], set()
        self.broken = set()
        site = self

        class Job:
            @hookimpl
            async def user_event(self, agent, event):
                site.calls.append(f"{agent.name}:{event.payload.decode()}")
                if site.calls[-1] in site.broken:
                    raise OSError("disk is full")
                while event.payload.decode() in site.slow:
                    await agent.sleep(0.1)

        cluster.load(Job, on=on or cluster.names, once=True, **table)

    def send(self, payload, *nodes, name="deploy", coalesce=False, wait=3):
        name = envelope(name, nodes or None, None)
        self.cluster.simulation.user_event("n1", name, payload.encode(), coalesce=coalesce)
        self.wait(wait)

    def wait(self, seconds):
        self.cluster.simulation.pass_time(seconds)

    def listed(self, member):
        """Return the errors of a member's failed events, by their payloads."""
        (runner,) = self.cluster._hosts[member].daemon.host.runners()
        rows = runner.deliveries.table.failed.values()
        return {row.event.payload.decode(): row.error for row in rows}
