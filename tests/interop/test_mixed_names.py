"""Two agents with the same name: a cluster of Serf and serfd decides which one stays."""

import pytest

from tests.end_to_end.processes import Agents, all_see

pytestmark = pytest.mark.interop


@pytest.fixture
def impostors(tmp_path):
    """Starts agents that may have the same names as others."""
    folder = tmp_path / "impostors"
    folder.mkdir()
    running = Agents(folder)
    yield running
    running.end()


@pytest.mark.parametrize("owner", ["serf", "serfd"])
@pytest.mark.parametrize("claimant", ["serf", "serfd"])
def test_an_agent_that_claims_the_name_of_a_member_exits_and_the_member_stays(
    agents, impostors, owner, claimant
):
    four = agents.cluster({"s1": "serf", "d1": "serfd", "d2": "serfd", "wanted": owner})
    impostor = impostors.start(claimant, "wanted")
    assert impostor.join(four["d1"]) == 1
    # serfd exits with a failure, so that a service manager restarts it.
    assert impostor.exit_code() == (2 if claimant == "serfd" else 0)
    # serfd counts one vote for each host, and all agents are on one host.
    votes = "[0 / 1]" if claimant == "serfd" else "[0 / 3]"
    assert f"minority in name conflict resolution, quitting {votes}" in impostor.log()
    assert four["wanted"].is_running
    all_see(four.values(), wanted="alive")
    for agent in four.values():
        assert agent.members()["wanted"].address == four["wanted"].bind
