"""A query's pattern matches a whole value, unless it has an anchor of its own."""

import pytest

from serfd.client import commands
from serfd.hooks import hookimpl
from serfd.protocol.serf.patterns import matcher

ROLES = ["web", "web-eu", "db", "mongodb", "5$"]


@pytest.mark.parametrize(
    ("pattern", "selected"),
    [
        ("db", ["db"]),
        ("web|db", ["web", "db"]),
        (".*db", ["db", "mongodb"]),
        ("(?i)WEB", ["web"]),
        ("[^m]b", ["db"]),
        (r"\$", []),
        ("[$]", []),
        ("^web", ["web", "web-eu"]),
        ("(?i)^WEB", ["web", "web-eu"]),
        ("db$", ["db", "mongodb"]),
        (r"\Aweb", ["web", "web-eu"]),
    ],
)
def test_what_a_clients_pattern_selects(pattern, selected):
    sent = commands.query("load", tags={"role": pattern}).body["FilterTags"]["role"]
    assert list(filter(matcher(sent, whole=False), ROLES)) == selected


class Asker:
    def __init__(self, agent):
        self.agent = agent
        self.reached = []

    @hookimpl
    async def user_event(self):
        async for answer in self.agent.query("restart", tags={"role": "db"}):
            self.reached.append(answer.sender)


def test_a_plugins_query_and_the_kits_reach_only_the_role_that_they_name(serf_cluster):
    cluster = serf_cluster(3)
    cluster.update_tags("n2", role="db")
    cluster.update_tags("n3", role="mongodb")
    cluster.answer("restart", {"n2": "done", "n3": "done"})
    asker = cluster.load(Asker)
    cluster.user_event("go")
    cluster.run(10)
    assert asker.reached == ["n2"]
    assert cluster.query("restart", tags={"role": "db"}, source="n1") == {"n2": b"done"}


def test_an_invalid_pattern_stays_invalid():
    sent = commands.query("load", tags={"role": "*"}).body["FilterTags"]["role"]
    with pytest.raises(ValueError, match="repetition"):
        matcher(sent, whole=False)
