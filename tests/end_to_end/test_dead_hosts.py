"""What serfctl shows of a dead host after a restart of serfd, and after the host's reap."""

import json
import signal
import sys

import pytest

from serfd.ctl import invocation
from serfd.ctl import main as ctl
from tests.end_to_end.processes import LOCAL, agents, all_see, until
from tests.end_to_end.stored_ages import age_the_missing

__all__ = ["agents"]

pytestmark = [pytest.mark.daemon, pytest.mark.slow]


def test_a_dead_host_stays_in_sight_until_it_is_removed(agents, tmp_path, capsys, monkeypatch):
    state = tmp_path / "state"
    first = agents.start("serfd", "n1", LOCAL, config={"state_dir": str(state)})
    second = agents.start("serfd", "n2", LOCAL)
    dead = agents.start("serfd", "dead", LOCAL, "-tag=role=db")
    second.join(first)
    dead.join(first)
    all_see([first, second], n1="alive", n2="alive", dead="alive")
    dead.kill()
    all_see([first, second], dead="failed")

    def serfctl(command):
        name, *options = command.split()
        code = ctl.main([name, f"-rpc-addr={first.rpc_addr}", *options])
        return code, *capsys.readouterr()

    def shows(command):
        return "dead" in serfctl(command)[1]

    def restart(age):
        first.signal(signal.SIGTERM)
        first.exit_code()
        age_the_missing(state, age)
        first.restart()
        until("it trusts its list", lambda: first.stats()["serf"]["trust"] == "trusted")

    lists = ["members", "members -detailed", "members -format=json", "members -tag=role=db"]
    restart(age=60)
    assert all(map(shows, [*lists, "members -status=failed", "status"]))
    assert not shows("members -status=alive")
    assert serfctl("status -all")[0] == 1
    with monkeypatch.context() as patch:
        patch.setattr(sys, "argv", ["serf"])
        assert not any(map(shows, ["members", "members -status=failed"]))

    restart(age=3 * 86_400)
    for is_terminal in False, True:
        with monkeypatch.context() as patch:
            patch.setattr(sys.stdout, "isatty", lambda answer=is_terminal: answer)
            assert not any(map(shows, lists))
            assert shows("members -status=failed")
    assert shows("status")
    with monkeypatch.context() as patch:  # only a person gets notices
        patch.setattr(invocation, "wants_notices", lambda _: True)
        for command in "query -timeout=50ms -node=dead load", "maint -enable -node=dead":
            assert "dead is not alive: its status is failed" in serfctl(command)[2]
    code, out, _ = serfctl("status -all")
    assert (code, 'set reconnect_timeout = "24h"' in out) == (1, True)
    code, out, err = serfctl("inventory -list")
    assert (code, json.loads(out)["serf"]["hosts"]) == (0, ["n1", "n2"])
    assert "'dead': it has failed" in err

    assert serfctl("force-leave dead") == (0, "", "")
    assert not shows("status -all")
    # n2 has missed acks while its only peer restarted, and its health score must fall again.
    until("all is well", lambda: serfctl("status -all -strict")[0] == 0)
    assert not shows("members -status=failed")
