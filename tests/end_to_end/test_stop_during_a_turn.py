"""A daemon gets SIGTERM at the very moment at which it begins a turn of a job with `once`."""

import pytest

from tests.end_to_end.processes import agents, until
from tests.releases.job_runs import runs_in

__all__ = ["agents"]

pytestmark = [pytest.mark.daemon, pytest.mark.long]

INTERRUPTER = """
import logging, signal

class Plugin(logging.Handler):
    def __init__(self, agent):
        super().__init__()
        self.runs = 0
        logging.getLogger("serfd.plugins").addHandler(self)

    def emit(self, record):
        if record.getMessage().startswith("Running job"):
            self.runs += 1
            if self.runs == 2:
                signal.raise_signal(signal.SIGTERM)
"""


def test_the_next_start_does_not_repeat_that_turn(agents, tmp_path):
    (folder := tmp_path / "plugin_dir").mkdir()
    (folder / "interrupter.py").write_text(INTERRUPTER)
    plugins = {"runner": {"jobs": {"tick": {"once": True, "every": "2s", "command": ["true"]}}}}
    config = {"state_dir": str(tmp_path / "state"), "plugin_dirs": [str(folder)]}
    interrupted = config | {"plugins": plugins | {"interrupter": {"own_process": False}}}
    first = agents.start("serfd", "n1", config=interrupted)
    assert first.exit_code() == 1
    earlier = runs_in(first.log())

    second = agents.start("serfd", "n1", config=config | {"plugins": plugins})
    until("a new turn runs", lambda: set(runs_in(second.log())).difference(earlier))
    assert runs_in(second.log()).count(earlier[-1]) == 1  # the log has both starts
