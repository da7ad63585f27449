"""Files are dropped into a real daemon's `drop_in_dir`, changed, broken and removed."""

import os
import subprocess

import pytest

from serfd.ctl import invocation
from serfd.ctl.main import main
from tests.end_to_end.processes import SERFCTL, command_of

pytestmark = [pytest.mark.daemon, pytest.mark.long]

ANSWERS = "from serfd.hooks import hookimpl\n@hookimpl\ndef query(): return 'ANSWER'\n"
FAULTS = {
    "syntax": "def (",
    "init": "class Plugin:\n    def __init__(self, agent): 1 / 0",
    "tags": "from serfd.hooks import hookimpl\n@hookimpl\ndef first_tags(): return 1 / 0",
    "long": "from serfd.hooks import hookimpl\n@hookimpl\ndef first_tags(): return {'a': 'a'*999}",
}


def serfctl(agent, command, *words):
    argv = [SERFCTL, command, "-rpc-addr", agent.rpc_addr, *words]
    done = subprocess.run(argv, capture_output=True, text=True, check=False)
    return done.returncode, done.stdout


@pytest.mark.parametrize("own_process", [False, True])
def test_faulty_files_are_problems_and_stop_nothing_else(agents, tmp_path, own_process):
    (folder := tmp_path / "plugins.d").mkdir()
    config = {"own_process": own_process}
    agent = agents.start("serfd", "n1", f"--drop-in-dir={folder}", config=config)
    (folder / "good.py").write_text(ANSWERS)
    assert serfctl(agent, "reload")[0] == 0
    assert "ANSWER" in serfctl(agent, "query", "any")[1]

    faults = FAULTS | ({"crash": "import os; os._exit(3)"} if own_process else {})
    for name, text in faults.items():
        (folder / f"{name}.py").write_text(text)
    (folder / "good.py").write_text(ANSWERS.replace("ANSWER", "NEWER"))
    for _ in ("the files are new", "they have not changed"):
        status, said = serfctl(agent, "reload")
        assert status == 1
        assert all(f"Plugin {name} is failing" in said for name in faults), said
    agent.kill()
    agent.restart()
    assert "NEWER" in serfctl(agent, "query", "any")[1]
    status, said = serfctl(agent, "status")
    assert status == 1
    assert all(f"drop-in {name} is" in said for name in faults), said

    for name in faults:
        (folder / f"{name}.py").unlink()
    assert serfctl(agent, "reload")[0] == 0
    assert "drop-in" not in serfctl(agent, "status")[1]


@pytest.mark.parametrize(("env", "status"), [({}, 1), ({"MAINPID": "1"}, 0)])
def test_the_check_fails_for_a_dropped_file_but_lets_systemd_reload(tmp_path, env, status):
    (tmp_path / "a.py").write_text("def (")
    argv = [*command_of("serfd"), "--check", "--bind=127.0.0.1", f"--drop-in-dir={tmp_path}"]
    done = subprocess.run(argv, capture_output=True, text=True, check=False, env=os.environ | env)
    assert done.returncode == status
    assert "a.py:1: SyntaxError" in done.stderr
    assert done.stderr.endswith("these drop-ins cannot be loaded: a\n")


@pytest.mark.parametrize("own_process", [False, True])
def test_serfctl_waits_for_a_slow_stop_or_names_it(
    agents, tmp_path, monkeypatch, capsys, own_process
):
    (folder := tmp_path / "plugins.d").mkdir()
    hangs = f"{ANSWERS}import asyncio\n@hookimpl\nasync def stop(): await asyncio.Event().wait()\n"
    (folder / "slow.py").write_text(hangs)
    config = {"own_process": own_process, "hook_timeout": "4s"}
    agent = agents.start("serfd", "n1", f"--drop-in-dir={folder}", config=config)
    monkeypatch.setattr(invocation, "RPC_TIMEOUT", 1.5)
    (folder / "slow.py").write_text(f"{hangs}# the second version")
    assert main(["reload", "-rpc-addr", agent.rpc_addr]) == 0
    said = capsys.readouterr()
    assert "waiting for plugin slow to stop" in said.err
    assert said.out.splitlines()[0] == "Reload applied, with errors"
    assert "Plugin slow has failed to stop: stop did not finish in time" in said.out
    agent.wait_for_log("Reload applied, but these plugins have failed to stop: slow")
    assert "Reload complete" not in agent.log()
    (folder / "slow.py").unlink()
    assert main(["reload", "-rpc-addr", agent.rpc_addr, "-rpc-timeout", "1s"]) == 1
    assert "the reload goes on, and waits for plugin slow to stop" in capsys.readouterr().err
