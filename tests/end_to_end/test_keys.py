"""Real daemons keep their key secret, do not start without it, and lock no member out."""

import json
import socket
import subprocess
from pathlib import Path

import pytest

from tests.ctl.runs import KEY, OLD_KEY
from tests.end_to_end.processes import LOCAL, SERFCTL, SERFD, all_see, run, toml

pytestmark = pytest.mark.daemon


def keys(agent, *options):
    return run(SERFCTL, "keys", f"-rpc-addr={agent.rpc_addr}", *options)


def test_a_key_among_the_options_reaches_neither_ps_nor_the_log(agents):
    agent = agents.prepare("serfd", "n1", f"-encrypt={KEY}")
    agents.launch(agent)
    assert KEY not in Path(f"/proc/{agent.pid}/cmdline").read_text()
    command = [SERFD, "agent", "-bind=127.0.0.1:0", "-rpc-addr=127.0.0.1:0", "x", f"-encrypt={KEY}"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as daemon:
        warning = next(line for line in daemon.stdout if "Ignored on the command line" in line)
        daemon.kill()
    assert "last 2 word" in warning
    assert KEY not in warning


def test_serfctl_hides_its_key_and_token_before_it_connects():
    with socket.create_server(("127.0.0.1", 0)) as silent:
        silent.settimeout(60)
        address = f"-rpc-addr=127.0.0.1:{silent.getsockname()[1]}"
        command = [SERFCTL, "keys", address, "-rpc-auth", "s3same", f"-install={KEY}"]
        with subprocess.Popen(command) as serfctl, silent.accept()[0]:
            shown = Path(f"/proc/{serfctl.pid}/cmdline").read_text()
            serfctl.kill()
    assert "\0-rpc-auth\0*\0-install=*\0" in shown


def test_a_member_starts_without_its_key_only_after_the_rounds(agents, tmp_path):
    state = {"state_dir": str(tmp_path / "state")}
    (tmp_path / "keyless.toml").write_text(toml(state))
    keyless = [SERFD, "--config", str(tmp_path / "keyless.toml"), "--bind=127.0.0.1:0"]
    agents.start("serfd", "n1", config={**state, "encrypt_key": KEY}).kill()
    for option in ("--check", "--rpc-addr=127.0.0.1:0"):
        refused = run(*keyless, option)
        assert (refused.returncode, "last ran with a key" in refused.stderr) == (78, True)
    unverified = {"encrypt_verify_incoming": False, "encrypt_verify_outgoing": False}
    agents.start("serfd", "n1", config={**state, "encrypt_key": KEY, **unverified}).kill()
    assert agents.start("serfd", "n1", config=state).is_running


def test_a_key_is_neither_used_nor_removed_while_a_member_is_failed(agents, tmp_path):
    first, second = (
        agents.start(
            "serfd", name, LOCAL, config={"encrypt_key": OLD_KEY, "state_dir": str(tmp_path / name)}
        )
        for name in ("n1", "n2")
    )
    second.join(first)
    second.kill()
    all_see([first], n2="failed")
    assert keys(first, "-install", KEY).returncode == 0
    refused = keys(first, "-use", KEY)
    assert (refused.returncode, "failed members: n2" in refused.stderr) == (1, True)
    assert keys(first, "-force", "-use", KEY).returncode == 0
    refused = keys(first, "-remove", OLD_KEY)
    assert (refused.returncode, "failed members: n2" in refused.stderr) == (1, True)
    assert OLD_KEY in keys(first, "-list").stdout

    assert "serfctl keys -force -use OLD" in refused.stderr
    assert keys(first, "-force", "-use", OLD_KEY).returncode == 0
    second.restart()
    second.join(first)
    all_see([first], n2="alive")

    second.kill()
    all_see([first], n2="failed")
    with first.client() as client:
        client.force_leave("n2")
    assert keys(first, "-use", KEY).returncode == 0
    assert keys(first, "-remove", OLD_KEY).returncode == 0
    assert json.loads(keys(first, "-list", "-format=json").stdout)["keys"] == {KEY: 1}


def test_a_key_is_not_removed_while_a_restart_would_bring_it_back(agents):
    agent = agents.start("serfd", "n1", LOCAL, f"-encrypt={OLD_KEY}")
    assert [keys(agent, step, KEY).returncode for step in ("-install", "-use")] == [0, 0]
    refused = keys(agent, "-remove", OLD_KEY)
    assert (refused.returncode, "n1  a restart undoes" in refused.stderr) == (1, True)
    # Taking the rotation back is safe, because the configuration has the key that stays.
    assert keys(agent, "-use", OLD_KEY).returncode == 0
    assert keys(agent, "-remove", KEY).returncode == 0
