"""`run_as` in a real daemon. As root it starts the launcher; tests/systemd has the socket."""

import signal

import pytest

from tests.end_to_end.processes import SERFCTL, SERFD, run, toml, until
from tests.system.run_as.border import border, launcher, until_gone

__all__ = ["border", "launcher"]

pytestmark = [pytest.mark.daemon, pytest.mark.slow]

KEY = {"encrypt_key": "AAECAwQFBgcICQoLDA0ODw=="}
CALLER = """
from serfd.hooks import on_event

@on_event("call")
async def call(agent, event):
    await agent.run_job("hold", {"status": event.text}, check=True)

@on_event("twice")
async def twice(agent):
    first = agent.run_job("plain")
    try:
        await agent.run_job("plain")
    except BlockingIOError as error:
        agent.logger.info("the second: %s", error.strerror)
    await first
"""


def ctl(agent, command, *arguments):
    ended = run(SERFCTL, command, f"-rpc-addr={agent.rpc_addr}", *arguments)
    return ended.stdout + ended.stderr


def scripts(*handlers, **more):
    table = {"plugin": "script", "run_as": "bin", "handlers": list(handlers), **more}
    return {**KEY, "plugins": {"a": table}}


@pytest.fixture
def out(border):
    """A directory in which the programs may write."""
    (border.folder / "out").mkdir()
    (border.folder / "out").chmod(0o777)
    return border.folder / "out"


def test_scripts_run_as_their_user_and_an_edited_one_says_so_until_the_reload(
    agents, out, tmp_path
):
    config = scripts("query:who=id -un; cat", f"member-join=cat >/dev/stderr >{out}/joined")
    agent = agents.start("serfd", "n1", config=config)
    assert "bin\nhello" in ctl(agent, "query", "who", "hello")
    assert (out / "joined").read_text() == "n1\t127.0.0.1\t\t\n"

    file = tmp_path / "n1.toml"
    file.write_text(toml(scripts("user:a=exit 3")))
    assert "reload" in ctl(agent, "reload")
    file.write_text(toml(scripts("user:a=exit 4")))
    refused = "run_as is refused; if the configuration has changed, run serfctl reload"
    assert refused in ctl(agent, "event", "-wait", "a", "1")
    ctl(agent, "reload")
    assert "exit status 4" in ctl(agent, "event", "-wait", "a", "2")


def test_the_daemons_timeout_ends_the_program(agents, out):
    line = f"user:a=sleep 900 & echo $! >{out}/pid; wait"
    agent = agents.start("serfd", "n1", config=scripts(line, wait=True, hook_timeout="2s"))
    assert "ended after 2s" in ctl(agent, "event", "-wait", "a")
    until_gone((out / "pid").read_text().strip())


def test_a_plugins_job_is_a_handlers_program_and_never_runs_twice(agents, border, out):
    hold = border.write("hold", "")
    wait = f"id -un >>{out}/runs; while [ -e {hold} ]; do sleep 0.05; done; exit ${{1:-0}}"
    jobs = {
        "hold": {
            "run_as": "bin",
            "command": ["/bin/sh", "-c", wait, "sh", "{status}"],
            "arguments": {"status": "[0-9]"},
            "unsigned": True,
        },
        "plain": {"command": ["true"], "unsigned": True},
    }
    folder = border.write("plugins/caller.py", CALLER).parent
    config = {**KEY, "drop_in_dir": str(folder), "plugins": {"runner": {"jobs": jobs}}}
    agent = agents.start("serfd", "n1", config=config)
    ctl(agent, "event", "-wait", "twice")
    assert "the second: it is still running" in agent.log()

    ctl(agent, "event", "call", "7")
    until("the job runs", (out / "runs").exists)
    assert "/bin/sh" in ctl(agent, "deliveries", "caller")
    assert "still running" in ctl(agent, "run", "hold", "status=0")
    agent.signal(signal.SIGKILL)
    agent.exit_code()
    agent.restart()
    assert "still running" in ctl(agent, "run", "hold", "status=0")
    hold.unlink()
    assert "exit status 7" in ctl(agent, "outcome", "call", "7")
    assert (out / "runs").read_text() == "bin\n"


def test_a_generated_file_is_checked_and_reloaded_as_that_user(agents, border, out):
    table = {
        "run_as": "bin",
        "target": str(border.write("hosts", "")),
        "check": f"grep -c n1 {{}} >{out}/checked",
        "reload": ["sh", "-c", f"id -un >{out}/new; mv {out}/new {out}/reloaded"],
        "allow_empty": True,
    }
    agents.state_for = "all"  # or the launcher's lock file would be the host's, in /run
    agents.start("serfd", "n1", config={**KEY, "plugins": {"hosts": table}})
    until("the reload has run", (out / "reloaded").exists)
    assert (out / "reloaded").read_text() == "bin\n"
    assert (out / "checked").owner() == "bin"


def test_a_refused_table_keeps_no_member_from_starting_but_fails_a_reload(agents, border):
    agent = agents.start("serfd", "n1", config=scripts("user:a=id", run_as="no-such"))
    assert "run_as in [plugins.a] is refused: there is no user 'no-such'" in agent.log()
    assert "run_as in [plugins.a]: there is no user" in ctl(agent, "reload")


def test_a_key_that_only_a_restart_would_bring_does_not_count(agents, tmp_path):
    agent = agents.start("serfd", "n1", config={})
    (tmp_path / "n1.toml").write_text(toml(scripts("user:a=id")))
    assert "without a key" in ctl(agent, "reload")


def test_a_check_of_other_files_warns_but_still_needs_the_key(tmp_path):
    file = tmp_path / "a.toml"
    file.write_text(toml(scripts("user:a=id")))
    checked = run(SERFD, "--check", "--bind=127.0.0.1", f"--config={file}")
    assert checked.returncode == 0
    assert "run_as in [plugins.a] is not checked" in checked.stderr
    file.write_text(toml(scripts("user:a=id") | {"encrypt_verify_incoming": False}))
    checked = run(SERFD, "--check", "--bind=127.0.0.1", f"--config={file}")
    assert checked.returncode == 78
    assert "with encrypt_verify_incoming = false" in checked.stderr
