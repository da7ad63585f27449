"""A script that exits with 1 while no daemon reads its output."""

import signal

import pytest

from tests.end_to_end.processes import agents, until
from tests.interop.released_nodes import serfctl

__all__ = ["agents"]

pytestmark = pytest.mark.daemon

SCRIPT = "touch begun; until [ -e go ]; do sleep 0.1; done; exit 1"


@pytest.mark.parametrize(("wanted", "lead"), [("user", "Note:"), ("user:tick", "Warning:")])
def test_it_is_a_warning_only_if_its_filter_names_the_event(agents, tmp_path, wanted, lead):
    agent = agents.start("serfd", "n1", config={"event_handlers": [f"{wanted}={SCRIPT}"]})
    serfctl(agent, "event -coalesce=false tick")
    until("the script begins", (tmp_path / "begun").exists)
    agent.signal(signal.SIGKILL)
    agent.exit_code()
    (tmp_path / "go").touch()
    agent.restart()
    until("it is listed", lambda: " failed " in serfctl(agent, "deliveries").stdout)
    lines = serfctl(agent, "status").stdout.splitlines()
    assert [line.split()[0] for line in lines if "'tick'" in line] == [lead]
