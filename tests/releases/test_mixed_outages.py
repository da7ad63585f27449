"""What is missing and what is expected, beside real daemons of the last release."""

import json
import signal

import pytest

from serfd.agent.outages.rules import STARTING_TIME
from serfd.client import connect
from tests.end_to_end.processes import LIMIT, LOCAL, agents, until, until_is
from tests.interop.released_nodes import serfctl, start_release

__all__ = ["agents", "start_release"]

pytestmark = [pytest.mark.daemon, pytest.mark.long]


def status_of(agent):
    return json.loads(serfctl(agent, "status -all -format=json").stdout)


def test_the_stored_members_outlast_a_rollback_and_an_upgrade(agents, start_release, tmp_path):
    """The host goes while no daemon sees it, so nothing but the file could make it missing."""
    config = {"state_dir": str(tmp_path / "state")}
    first, retired = (
        agents.start("serfd", "n1", LOCAL, config=config),
        agents.start("serfd", "retired", LOCAL),
    )
    retired.join(first)
    until("it is stored", (tmp_path / "state/members.json").exists)
    first.kill()
    retired.kill()
    old = start_release("n1", LOCAL, config=config)
    old.signal(signal.SIGTERM)
    old.exit_code()
    first.restart()
    assert status_of(first)["failed"] == ["retired"]


def test_the_last_release_counts_towards_an_expectation_and_shows_it(agents, start_release):
    new = agents.start("serfd", "new", LOCAL, config={"expected_instances": {"web": 2, "db": 1}})
    old = start_release("old", LOCAL)
    old.join(new)
    with connect(old.rpc_addr) as client:
        client.register("web", port=80)

    def shown():
        status = status_of(old)
        down = [outage["service"] for outage in status.get("outages", ())]
        return down, [problem["cause"] for problem in status["problems"]]

    expected = ["db"], ["web has 1 of 2 expected instances"]
    until_is("what the last release shows", shown, expected, limit=STARTING_TIME + LIMIT)
    assert serfctl(old, "status -all -strict").returncode == 1
