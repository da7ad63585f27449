"""With `all_members`, `keep_in_step` keeps a failed member across a restart of serfd."""

import pytest

from serfd.hooks import keep_in_step


@pytest.mark.parametrize("own_process", [False, True])
def test_a_failed_member_stays_in_the_list_until_it_is_removed(serf_cluster, own_process):
    lists = []

    class Firewall:
        def __init__(self, agent):
            self.agent = agent
            keep_in_step(agent, self.apply, all_members=True, tags={"role": "db"})

        async def apply(self, members):
            lists.append({each.name: each.status.text for each in members})

    cluster = serf_cluster(4)
    for name in "n2", "n3":
        cluster.update_tags(name, role="db")
    cluster.load(Firewall, own_process=own_process)
    cluster.fail("n2")
    cluster.fail("n4")
    lists.clear()
    cluster.restart("n1")
    assert lists == [{"n2": "failed", "n3": "alive"}]
    cluster.plugin().agent.force_leave("n2")
    cluster.run(3)
    assert lists[-1] == {"n3": "alive"}
