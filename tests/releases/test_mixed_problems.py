"""A member of 0.6.0 reads today's problems without finding anything that it does not know."""

import pytest

from tests.interop.released_nodes import serfctl, start_release
from tests.system.processes import LOCAL, SERFCTL, agents, run, until

__all__ = ["agents", "start_release"]

pytestmark = [pytest.mark.daemon, pytest.mark.long]


def status_of_all(agent):
    return run(str(SERFCTL), "status", "-all", f"-rpc-addr={agent.rpc_addr}").stdout


def test_the_cause_of_a_problem_is_no_warning_on_0_6_0(agents, start_release):
    old = start_release("0.6.0", "old")
    new = agents.start("serfd", "new", LOCAL, config={"fail_after": "1s"})
    dead = agents.start("serfd", "dead", LOCAL)
    for each in new, dead:
        old.join(each)
    until("new knows dead", lambda: "dead" in new.statuses())
    dead.kill()
    until("the cause", lambda: "as a result, on new: fail" in status_of_all(new))
    assert "new: fail_after is not in effect" in status_of_all(old)
    assert "does not know" not in serfctl(old, "status").stdout
