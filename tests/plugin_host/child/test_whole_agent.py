"""The whole `Agent` works in a real child as it does in the daemon."""

import json
from pathlib import Path

import pytest

from tests.plugin_host.child.every_member import KEY, USES

FOR_THE_HOST = {"serve", "end_answers", "report_unfinished", "unfinished"}


def test_the_probe_uses_every_public_member(serf_cluster):
    class Keeper:
        def __init__(self, agent):
            self.members = {name for name in dir(agent) if not name.startswith("_")}

    unused = serf_cluster(1).load(Keeper).members - FOR_THE_HOST - set(" ".join(USES).split())
    assert not unused, (
        "add a line to USES in every_member.py; see serfd/plugin_host/child/__init__.py"
    )


@pytest.mark.daemon
def test_each_member_gives_the_same_in_both_modes(agents, tmp_path):
    found = []
    for own_process in (False, True):
        state = tmp_path / str(own_process)
        config = {
            "encrypt_key": KEY,
            "plugin_dirs": [str(Path(__file__).parent)],
            "state_dir": str(state),
            "plugins": {"every_member": {"own_process": own_process}},
        }
        agent = agents.start("serfd", "n1", "-profile=local", config=config)
        with agent.client() as client:
            client.event("go", coalesce=False)
        assert agent.exit_code() == 0
        found.append(json.loads((state / "every_member/found.json").read_text()))
        assert {names: value for names, value in found[-1].items() if "FAILED: " in value[:8]} == {}
        assert agent.log().count("at_stop was called") == len(found)
    assert found[1] == found[0]
    assert "[ERR]" not in agent.log()
