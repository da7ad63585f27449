"""What another user of the host can do with a real daemon."""

import json
import os

import pytest

from tests.programs import require
from tests.system.processes import SERFCTL, SERFD, run, toml

pytestmark = [
    pytest.mark.daemon,
    pytest.mark.skipif(os.geteuid() != 0, reason="only root can act as another user"),
]

KEY = "MDEyMzQ1Njc4OWFiY2RlZg=="


def as_root(agent, command, *arguments):
    return run(SERFCTL, command, f"-rpc-addr={agent.rpc_addr}", *arguments)


def as_nobody(agent, command, *arguments):
    """Run serfctl as nobody, who may read its code even in a private home directory."""
    return run(
        require("setpriv"), "--reuid=65534", "--regid=65534", "--clear-groups",
        "--inh-caps=+dac_read_search", "--ambient-caps=+dac_read_search",
        SERFCTL, command, f"-rpc-addr={agent.rpc_addr}", *arguments, env={"SUDO_USER": "ada"},
    )  # fmt: skip


def test_a_reload_closes_rpc_to_other_users_and_grants_rights(agents, tmp_path):
    rights = tmp_path / "rights.toml"
    rights.write_text("")
    agent = agents.start("serfd", "n1", f"--config={rights}", config={"encrypt_key": KEY})
    assert KEY in as_nobody(agent, "keys", "-list").stdout
    examined = as_root(agent, "doctor")
    assert (examined.returncode, 'set rpc_anonymous = "none"' in examined.stdout) == (0, True)

    rights.write_text('rpc_anonymous = "none"')
    assert as_root(agent, "reload").returncode == 0
    for command in (["keys", "-list"], ["maint", "-enable"], ["members"], ["leave"]):
        refused = as_nobody(agent, *command)
        assert refused.returncode == 1
        assert "the user nobody lacks" in refused.stderr
        assert KEY not in refused.stdout
    assert KEY in as_root(agent, "keys", "-list").stdout
    assert json.loads(as_root(agent, "doctor", "-format=json").stdout)["advice"] == []

    rights.write_text('rpc_anonymous = "none"\nrpc_users.nobody = "write"')
    assert as_root(agent, "reload").returncode == 0
    assert as_nobody(agent, "maint", "-enable").returncode == 0
    assert "by nobody on n1" in as_root(agent, "status").stdout
    assert as_nobody(agent, "keys", "-list").returncode == 1


@pytest.mark.slow
def test_check_warns_of_open_rpc_in_a_cluster_with_a_key(tmp_path):
    for settings, warns in ({}, True), ({"rpc_anonymous": "none"}, False):
        config = {"bind": "127.0.0.1:0", "encrypt_key": KEY, **settings}
        (tmp_path / "serfd.toml").write_text(toml(config))
        done = run(SERFD, "--check", "--config=serfd.toml", cwd=tmp_path)
        assert (done.returncode, "stop serfd over RPC" in done.stderr) == (0, warns)
