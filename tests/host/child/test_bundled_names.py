"""What `serfd.hooks._bundled` offers works in a real child too."""

import json

import pytest

PLUGIN = """
import json
from serfd.hooks import hookimpl
from serfd.hooks._bundled import may_act, situation_of

class Plugin:
    def __init__(self, agent):
        self.agent = agent

    @hookimpl
    def start(self):
        found = situation_of(self.agent)
        answers = [found.trust.value, found.is_survivor, may_act.may_take_turns(found)]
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
