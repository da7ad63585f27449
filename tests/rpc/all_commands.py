"""The RPC commands of the core and of all features."""

from twisted.internet.defer import Deferred

from serfd.features.all_features import FEATURES
from serfd.rpc.server import commands_of
from tests.agent.network import Network

_agent, _ = Network(FEATURES).agent("n1", "10.0.0.1")
COMMANDS = commands_of(_agent)
"""For tests that go through the rows. To run a command, use `commands_of` on its own agent."""


def problems_reply(session):
    """Return the reply to `problems`, which comes at once unless there are files to read."""
    asking = commands_of(session.agent)["problems"].function(session)
    replies = []
    Deferred.fromCoroutine(asking).addCallback(replies.append)
    (reply,) = replies
    return reply
