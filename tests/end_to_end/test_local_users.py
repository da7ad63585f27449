"""What another user of the host can do with a real daemon."""

import json
import os

import pytest

from tests.end_to_end.processes import SERFCTL, SERFD, run, toml
from tests.programs import require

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
    rights.write_text('rpc_anonymous = "admin"')
    agent = agents.start("serfd", "n1", f"--config={rights}", config={"encrypt_key": KEY})
    assert as_nobody(agent, "event", "deploy").returncode == 0
    assert as_nobody(agent, "keys", "-list").returncode == 1
    examined = as_root(agent, "doctor")
    assert (examined.returncode, "set rpc_anonymous to" in examined.stdout) == (0, True)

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
    for settings, warns in ({}, False), ({"rpc_anonymous": "admin"}, True):
        config = {"bind": "127.0.0.1:0", "encrypt_key": KEY, **settings}
        (tmp_path / "serfd.toml").write_text(toml(config))
        done = run(SERFD, "--check", "--config=serfd.toml", cwd=tmp_path)
        assert (done.returncode, "register services over RPC" in done.stderr) == (0, warns)


def test_serfd_agent_keeps_serfs_commands_for_other_users_but_not_the_key(agents):
    agent = agents.prepare("serfd", "n1", f"-encrypt={KEY}", command=[SERFD, "agent"])
    agents.launch(agent)
    assert as_nobody(agent, "event", "deploy").returncode == 0
    assert as_nobody(agent, "keys", "-list").returncode == 1
    assert as_nobody(agent, "leave").returncode == 0


def test_without_a_key_another_user_joins_and_sends_but_does_not_stop_serfd(agents):
    agent = agents.start("serfd", "n1")
    other = agents.start("serfd", "n2")
    assert as_nobody(agent, "join", f"127.0.0.1:{other.port}").returncode == 0
    assert as_nobody(agent, "event", "deploy").returncode == 0
    assert "lacks the right 'admin'" in as_nobody(agent, "leave").stderr


def test_with_a_key_another_user_only_looks(agents):
    agent = agents.start("serfd", "n1", config={"encrypt_key": KEY})
    for command in (["members"], ["services"], ["status"], ["status", "-all"], ["info"]):
        assert as_nobody(agent, *command).returncode == 0, command
    for command in (["keys", "-list"], ["event", "deploy"], ["monitor"], ["leave"]):
        assert "Permission denied" in as_nobody(agent, *command).stderr, command
    assert json.loads(as_root(agent, "doctor", "-format=json").stdout)["advice"] == []


def test_a_reload_does_not_open_rpc_before_its_new_token_is_in_force(agents, tmp_path):
    rights = tmp_path / "rights.toml"
    rights.write_text('rpc_anonymous = "none"')
    agent = agents.start("serfd", "n1", f"--config={rights}")
    rights.write_text('rpc_auth = "a long random string"')
    reloaded = as_root(agent, "reload")
    assert "rpc_auth" in reloaded.stdout + reloaded.stderr
    assert "Permission denied" in as_nobody(agent, "tags", "-set=by=nobody").stderr
