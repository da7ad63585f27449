"""What `serfd.hooks._bundled` offers works in a real child too."""

import json

import pytest

from tests.end_to_end.processes import until

PLUGIN = """
import json
from serfd.hooks import hookimpl
from serfd.agent.view.may_act import may_take_turns
from serfd.hooks._bundled import situation_of

class Plugin:
    def __init__(self, agent):
        self.agent = agent

    @hookimpl
    def start(self):
        found = situation_of(self.agent)
        answers = [found.trust.value, found.is_survivor, may_take_turns(found)]
        (self.agent.state_dir / "found.json").write_text(json.dumps(answers))
"""


@pytest.mark.daemon
def test_a_plugin_in_its_own_process_learns_the_situation(agents, tmp_path):
    (folder := tmp_path / "dropped").mkdir()
    (folder / "probe.py").write_text(PLUGIN)
    config = {
        "plugin_dirs": [str(folder)],
        "state_dir": str(tmp_path / "state"),
        "plugins": {"probe": {"own_process": True}},
    }
    agents.start("serfd", "n1", config=config).wait_until_ready()
    assert json.loads((tmp_path / "state/probe/found.json").read_text()) == ["trusted", False, True]


EXPECTING = """
from serfd.hooks import hookimpl
from serfd.hooks._bundled import expect_service, expected_instances

class Plugin:
    def __init__(self, agent):
        self.agent = agent

    @hookimpl
    def start(self):
        expect_service(self.agent, "Blog")
        self.agent.later(0, self.show)

    def show(self):
        self.agent.logger.info("expected: %s", expected_instances(self.agent))
"""


@pytest.mark.daemon
@pytest.mark.long
def test_plugins_in_their_own_processes_expect_services_and_remember_members(agents, tmp_path):
    def has_n2():
        return '"n2"' in target.read_text()

    (folder := tmp_path / "dropped").mkdir()
    (folder / "probe.py").write_text(EXPECTING)
    (target := tmp_path / "targets.json").touch()
    table = {"target": str(target), "port": 9100, "statuses": ["alive", "failed"]}
    config = {
        "plugin_dirs": [str(folder)],
        "state_dir": str(tmp_path / "state"),
        "plugins": {
            "probe": {"own_process": True},
            "prometheus_sd": {**table, "own_process": True},
        },
    }
    n1, n2 = agents.start("serfd", "n1", config=config), agents.start("serfd", "n2")
    n1.wait_for_log("expected: {'blog': 1}")
    n2.join(n1)
    until("n2 is stored", (tmp_path / "state/members.json").exists)
    n1.kill()
    n2.kill()
    target.write_text("")
    n1.restart()
    until("n2 is a target", has_n2)
    with n1.client() as client:
        client.force_leave("n2")
    until("n2 is no target", lambda: not has_n2())
