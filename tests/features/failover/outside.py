"""The outside system that tests of `keep_in_step` update."""

import asyncio

from serfd.hooks import keep_in_step

QUORUM = "majority of 3"


class Outside:
    """What the plugins of a test keep in step: the names of members."""

    def __init__(self):
        self.names = None
        self.calls = []
        """The time, the caller and the list of each call that has begun."""
        self.error = None
        self.unreachable_from = set()
        self.takes = 0.0
        self.running = set()
        self.overlaps = self.cancelled = 0

    def plugin(self, **options):
        outside = self

        class Mirror:
            def __init__(self, agent):
                self.agent = agent
                self.step = keep_in_step(agent, self.update, **options)

            async def update(self, listed):
                names = [getattr(each, "member", each).name for each in listed]
                outside.calls.append((self.agent.reactor.seconds(), self.agent.name, names))
                outside.overlaps += bool(outside.running)
                outside.running.add(self)
                try:
                    await asyncio.sleep(outside.takes)  # the work, on virtual time
                except asyncio.CancelledError:
                    outside.cancelled += 1
                    raise
                finally:
                    outside.running.discard(self)
                if outside.error is not None:
                    raise outside.error
                if self.agent.name in outside.unreachable_from:
                    raise OSError("no route")
                outside.names = names

        return Mirror

    @property
    def caller(self):
        return self.calls[-1][1]
