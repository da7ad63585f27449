"""The plugin `http`: `/v1/cluster`, by which the dashboard sees all members and acts on them."""

import pytest

from serfd.hooks import NodeProblem
from tests.agent.drain.conftest import site
from tests.plugins.http_clients import TOKENS, Client

__all__ = ["site"]


@pytest.fixture
def web(site):
    """n1 and n2 have the service `web`, and n1 has the plugin."""
    web = site()
    web.cluster.load("http", tokens=TOKENS)
    return web


def test_the_status_has_the_problems_of_other_members(web):
    web.agent("n2").report_problem(NodeProblem("file", "the disk is full", "free some space"))
    client = Client(web.cluster)
    client.send("GET", "/v1/cluster")
    web.cluster.run(1)
    (problem,) = client.reply().json["problems"]
    assert (problem["cause"], problem["members"]) == ("the disk is full", ["n2"])
