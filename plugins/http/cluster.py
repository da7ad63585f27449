"""`/v1/cluster`: what `serfctl status -all` shows."""

from serfd.hooks import Agent, ClusterStatus, HttpAnswer

from .access import Right
from .encoding import answer_json
from .events import Streams
from .router import Call, Route


class Cluster:
    """Answers these paths."""

    def __init__(self, agent: Agent, streams: Streams) -> None:
        self._agent = agent
        self._streams = streams

    def routes(self) -> list[Route]:
        """Return the routes, with the right that each needs."""
        return [
            Route(
                "GET", "/v1/cluster", Right.READ, self._status,
                "Ask all members for their problems, their maintenance, and deploys under way",
                returns=ClusterStatus,
            ),
        ]  # fmt: skip

    async def _status(self, call: Call) -> HttpAnswer:
        return answer_json(await self._agent.cluster_status())
