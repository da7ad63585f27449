"""A handler that waits for an event of its own lane is told so, and holds nothing up."""

import pytest

from tests.end_to_end.processes import SERFCTL, agents, until
from tests.interop.released_nodes import serfctl

__all__ = ["agents"]

pytestmark = [pytest.mark.daemon, pytest.mark.slow]


def said(agents, tmp_path, script):
    """Return what a handler has written whose `wait_for` sends an event and waits for it."""
    handlers = ["user:release=sh release.sh", "user:migrate=touch migrated"]
    agent = agents.start("serfd", "n1", config={"event_handlers": handlers})
    command = f"{SERFCTL} event -rpc-addr={agent.rpc_addr} -wait migrate"
    wait_for = f"wait_for() {{ {command} >out 2>&1; echo $? >>out; mv out said; }}"
    (tmp_path / "release.sh").write_text(f"{wait_for}\n{script}\n")
    serfctl(agent, "event release")
    until("the wait has ended", (tmp_path / "said").exists)
    until("the event has run", (tmp_path / "migrated").exists)
    return (tmp_path / "said").read_text().splitlines()


def test_a_script_that_waits_for_its_own_table_gets_the_reason(agents, tmp_path):
    *_, reason, status = said(agents, tmp_path, "wait_for")
    assert status == "2"
    assert "in the plugin script before the handler that runs this command" in reason


def test_a_script_may_leave_the_wait_in_the_background(agents, tmp_path):
    assert said(agents, tmp_path, "wait_for >/dev/null 2>&1 & sleep 9")[-1] == "0"
