"""A real daemon whose hook awaits a program, through a stop, a reload and a crash."""

import json
import os
import signal
import time
from math import inf

import pytest

from serfd.system.subprocesses.pid_file import PidFiles
from tests.end_to_end.processes import agents, until, until_is
from tests.interop.released_nodes import SERFCTL, serfctl

__all__ = ["agents"]

pytestmark = [pytest.mark.daemon, pytest.mark.long]

DEPLOY = """\
echo began-$1 >> steps
while [ $1 = v1 -a -e hold ]; do echo busy; sleep 0.1; done
echo ended-$(cat $2/version) >> steps
[ $1 = v2 ] || exit 7
"""
PLUGIN = """
import asyncio, gc, os, pathlib, tempfile
from serfd.hooks import on_event

def note(*words):
    with open(pathlib.Path(__file__).parents[1] / "notes", "a") as notes:
        print(*words, file=notes)

@on_event("deploy")
async def deploy(agent, event):
    pathlib.Path("plugin.pid").write_text(str(os.getpid()))
    with tempfile.TemporaryDirectory(dir=".") as stage:
        pathlib.Path(stage, "version").write_text(event.text)
        try:
            await agent.run(["sh", "deploy.sh", event.text, stage], check=True)
        except BaseException:
            note("rollback")
            raise

@on_event("serve")
def serve(agent):
    agent.run(["sh", "-c", "touch serving; while [ -e hold ]; do sleep 0.1; done"], timeout=None)

@on_event("guard")
async def guard(agent):
    line = "touch serving; while [ -e hold ]; do sleep 0.1; done"
    agent.run(["sh", "-c", line], timeout=None, pid_file="own.pid")
    while not os.path.exists("serving"):
        await agent.sleep(0.05)

@on_event("collect")
def collect():
    gc.collect()

@on_event("learn")
async def learn(agent):
    def sh(line, **how):
        return agent.run(["sh", "-c", line], **how)
    note(len((await agent.run(["cat"], stdin=b"x" * 200_000, output_max=300_000)).stdout))
    note((await sh("kill -9 $$")).status, (await sh("exit 137")).status)
    note((await sh("exec sleep 600", timeout=0.1)).timed_out)
    note(*(it.stdout.decode() for it in await asyncio.gather(sh("printf a"), sh("printf b"))))
    try:
        await agent.run(["no-such-program"])
    except FileNotFoundError:
        note("missing")
    os.chdir("plugins.d")
    note((await agent.run(["./where.sh"])).stdout.decode().rpartition("/")[2])

@on_event("reload")
async def reload(agent, event):
    with open("n1.toml", "a") as config:
        print("[plugins.job]\\nlevel = 2", file=config)
    await agent.run(event.text.split(), check=True)
"""


@pytest.fixture
def start(agents, tmp_path):
    def start(source=PLUGIN, **config):
        (tmp_path / "plugins.d").mkdir()
        (tmp_path / "plugins.d/job.py").write_text(source)
        (tmp_path / "deploy.sh").write_text(DEPLOY)
        for name in "steps", "notes", "hold":
            (tmp_path / name).touch()
        config = {"drop_in_dir": str(tmp_path / "plugins.d"), **config}
        return agents.start("serfd", "n1", config=config)

    yield start
    (tmp_path / "hold").unlink()


def rows(agent):
    listing = json.loads(serfctl(agent, "deliveries -format=json job").stdout)
    return [(row["payload"], row["state"], row["error"]) for row in listing["deliveries"]]


def stop(agent, folder):
    agent.signal(signal.SIGUSR2)
    agent.exit_code()
    agent.restart()


def kill(agent, folder):
    agent.signal(signal.SIGKILL)
    agent.exit_code()
    agent.restart()


def reload(agent, folder):
    (folder / "plugins.d/job.py").write_text(f"{PLUGIN}# edited")
    assert serfctl(agent, "reload").returncode == 0


def crash(agent, folder):
    os.kill(int((folder / "plugin.pid").read_text()), signal.SIGKILL)
    agent.wait_for_log("starting a new process")


@pytest.mark.parametrize("fault", [stop, kill, reload, crash])
def test_the_program_goes_on_with_its_files_and_the_next_deploy_waits(start, tmp_path, fault):
    agent = start()
    serfctl(agent, "event -coalesce=false deploy v1")
    until("v1 begins", (tmp_path / "steps").read_text)
    fault(agent, tmp_path)
    serfctl(agent, "event -coalesce=false deploy v2")
    until_is(
        "the list", lambda: [it[:2] for it in rows(agent)], [("v1", "running"), ("v2", "waiting")]
    )
    assert "failed event" not in serfctl(agent, "status").stdout
    (tmp_path / "hold").unlink()
    assert serfctl(agent, "outcome deploy v2").returncode == 0
    (tmp_path / "hold").touch()
    assert (tmp_path / "steps").read_text().split() == [
        "began-v1",
        "ended-v1",
        "began-v2",
        "ended-v2",
    ]
    assert (tmp_path / "notes").read_text() == ""
    (error,) = [error for payload, state, error in rows(agent) if state == "failed"]
    assert error.startswith("interrupted")
    assert error.endswith("its program has ended with exit status 7")


@pytest.mark.parametrize("fault", [kill, crash])
def test_a_program_that_fails_after_a_hook_for_all_events_is_a_warning(start, tmp_path, fault):
    source = PLUGIN.replace(
        'on_event("deploy")\nasync def deploy', "hookimpl\nasync def user_event"
    )
    agent = start(source.replace("import on_event", "import hookimpl, on_event"))
    serfctl(agent, "event -coalesce=false deploy v1")
    until("v1 begins", (tmp_path / "steps").read_text)
    fault(agent, tmp_path)
    (tmp_path / "hold").unlink()
    until("it has ended", lambda: rows(agent)[0][2].endswith("exit status 7"))
    (tmp_path / "hold").touch()
    lines = serfctl(agent, "status").stdout.splitlines()
    assert {line.split()[0] for line in lines if "failed event" in line} == {"Warning:"}


def test_a_hook_that_is_left_in_the_daemon_does_not_roll_back_later(start, tmp_path):
    agent = start(own_process=False)
    serfctl(agent, "event -coalesce=false deploy v1")
    until("v1 begins", (tmp_path / "steps").read_text)
    reload(agent, tmp_path)
    (tmp_path / "hold").unlink()
    assert serfctl(agent, "event -wait collect").returncode == 0
    (tmp_path / "hold").touch()
    agent.signal(signal.SIGUSR2)
    agent.exit_code()
    assert (tmp_path / "notes").read_text() == ""


def test_a_pid_file_has_the_limit_that_a_program_keeps_in_the_background(start, tmp_path):
    agent = start(hook_timeout="60s")
    assert serfctl(agent, "event -wait guard").returncode == 0
    until_is("the deadline", lambda: PidFiles().last(str(tmp_path / "own.pid")).deadline, inf)


def test_a_program_in_the_background_holds_up_no_event_after_a_kill(start, tmp_path):
    agent = start()
    assert serfctl(agent, "event -wait serve").returncode == 0
    until("it runs", (tmp_path / "serving").exists)
    kill(agent, tmp_path)
    assert serfctl(agent, "event -wait -timeout=20s deploy v2").returncode == 0


@pytest.mark.parametrize("config", [{}, {"state_dir": ""}, {"own_process": False}], ids=str)
def test_the_hook_learns_what_it_would_of_a_child_of_its_own(start, tmp_path, config):
    agent = start(**config)
    folder = tmp_path / "plugins.d" if "own_process" in config else tmp_path  # the daemon's
    (script := folder / "where.sh").write_text("#!/bin/sh\npwd")
    script.chmod(0o755)
    assert serfctl(agent, "event -wait learn").returncode == 0
    expected = ["200000", "-9", "137", "True", "a", "b", "missing", folder.name]
    assert (tmp_path / "notes").read_text().split() == expected


def test_a_program_may_give_its_own_plugin_new_settings(start, tmp_path):
    settings = "from serfd.hooks import Struct\nclass Settings(Struct): level: int = 1\n"
    hook = "from serfd.hooks import hookimpl\n@hookimpl\ndef reload(settings): note(settings.level)"
    agent = start(PLUGIN.replace("def reload", "def change") + settings + hook)
    command = f"{SERFCTL} reload -rpc-addr={agent.rpc_addr}"
    with agent.client() as client:
        client.event("reload", command.encode(), coalesce=False)
    until_is("the level", (tmp_path / "notes").read_text, "2\n")
    assert [state for _, state, _ in rows(agent)] == ["handled"]


def test_a_script_that_succeeds_while_the_daemon_is_paused_is_handled(agents, tmp_path):
    script = "sleep 0.3; kill -STOP $PPID; touch paused"
    config = {"plugins": {"script": {"handlers": [f"user:go={script}"], "timeout": "2s"}}}
    agent = agents.start("serfd", "n1", config=config)
    with agent.client() as client:
        client.event("go", coalesce=False)
    until("the script ends", (tmp_path / "paused").exists)
    time.sleep(2.5)  # the timeout must pass meanwhile
    agent.signal(signal.SIGCONT)
    assert serfctl(agent, "outcome go").returncode == 0
