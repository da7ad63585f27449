"""A plugin gets a copy of its node's tags."""

import pytest

from serfd.hooks import hookimpl


@pytest.mark.usefixtures("both_modes")
def test_an_assignment_changes_nothing_even_after_the_next_change_of_tags(serf_cluster):
    class Tagger:
        @hookimpl
        async def start(self, agent):
            agent.tags["role"] = "db"
            await agent.update_tags({"rack": "7"})
            self.tags = agent.tags

    cluster = serf_cluster(2)
    tagger = cluster.load(Tagger)
    assert tagger.tags == cluster.member("n1", seen_by="n2").tags == {"rack": "7"}
