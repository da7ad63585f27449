"""A daemon with a state directory lets the script parent run scripts, and still controls them."""

import signal
from pathlib import Path

import pytest

from tests.end_to_end.processes import SERFCTL, run, until

pytestmark = [pytest.mark.daemon, pytest.mark.long]


def start(agents, tmp_path, handlers, **settings):
    plugins = {"script": {"handlers": handlers, **settings}}
    config = {"state_dir": str(tmp_path / "state"), "plugins": plugins}
    return agents.start("serfd", "n1", config=config)


def serfctl(agent, command, *words):
    return run(SERFCTL, command, f"-rpc-addr={agent.rpc_addr}", *words)


def pid_in(path):
    return int(until(f"{path.name} is written", lambda: path.exists() and path.read_text()))


def has_ended(pid):
    try:
        return not Path(f"/proc/{pid}/cmdline").read_bytes()  # a zombie has none
    except OSError:
        return True


def test_a_script_that_looks_for_a_copy_of_itself_and_ends_its_group_succeeds(agents, tmp_path):
    script = tmp_path / "deploy"
    script.write_text(
        '#!/bin/sh\npgrep -f "$0" > copies; echo $$ > own\n'
        "sleep 600 & echo $! > background; trap '' TERM; kill -TERM -$$ && kill 0\n"
    )
    script.chmod(0o755)
    agent = start(agents, tmp_path, [f"user={script}", "user=echo $PPID > parent"])
    assert serfctl(agent, "event", "-wait", "deploy").returncode == 0
    assert (tmp_path / "copies").read_text() == (tmp_path / "own").read_text()
    assert pid_in(tmp_path / "parent") == agent.pid
    until("the background process has ended", lambda: has_ended(pid_in(tmp_path / "background")))


def test_a_timeout_kills_a_child_that_outlasts_the_script(agents, tmp_path):
    line = "trap '' TERM; sleep 600 & echo $! > child; trap - TERM; wait"
    agent = start(agents, tmp_path, [f"user={line}"], timeout="1s")
    assert "ended after 1s" in serfctl(agent, "event", "-wait", "deploy").stdout
    assert has_ended(pid_in(tmp_path / "child"))


def test_the_next_daemon_lists_the_scripts_group_and_learns_its_status(agents, tmp_path):
    line = "echo $$ > own; until [ -e go ]; do sleep 0.05; done; trap '' HUP; kill -HUP 0; exit 7"
    agent = start(agents, tmp_path, [f"user={line}"])
    serfctl(agent, "event", "-coalesce=false", "deploy")
    try:
        listed = f"as process {pid_in(tmp_path / 'own')}"
        assert listed in serfctl(agent, "deliveries").stdout
        agent.kill()
        agent.restart()
        until("the script is listed", lambda: listed in serfctl(agent, "deliveries").stdout)
    finally:
        (tmp_path / "go").touch()
    until("it has failed", lambda: "exit status 7" in serfctl(agent, "deliveries").stdout)


def test_a_file_stops_the_daemon_and_its_parent_stays_until_it_has_stored_the_status(
    agents, tmp_path
):
    script = tmp_path / "upgrade"
    script.write_text(
        "#!/bin/sh\necho $PPID > parent; kill -TERM $PPID\n"
        "until [ -e go ]; do sleep 0.05; done; seq 100000; exit 137\n"
    )
    script.chmod(0o755)
    agent = start(agents, tmp_path, [f"user={script}"])
    serfctl(agent, "event", "-coalesce=false", "deploy")
    try:
        assert agent.exit_code() == 1
        assert not has_ended(pid_in(tmp_path / "parent"))
    finally:
        (tmp_path / "go").touch()
    until("the parent has ended", lambda: has_ended(pid_in(tmp_path / "parent")))
    agent.restart()
    until("it has failed", lambda: "exit status 137" in serfctl(agent, "deliveries").stdout)


def test_the_next_daemon_waits_for_a_script_whose_first_act_was_to_kill_the_daemon(
    agents, tmp_path
):
    line = "kill -KILL $PPID; echo $$ > own; until [ -e go ]; do sleep 0.05; done"
    agent = start(agents, tmp_path, [f"user={line}"])
    serfctl(agent, "event", "-coalesce=false", "deploy")
    try:
        assert agent.exit_code() == -signal.SIGKILL
        listed = f"as process {pid_in(tmp_path / 'own')}"
        agent.restart()
        until("the script is listed", lambda: listed in serfctl(agent, "deliveries").stdout)
    finally:
        (tmp_path / "go").touch()
