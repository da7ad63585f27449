"""Stopping a deploy and going back, on real daemons of the last release and of today."""

import json
import os
import subprocess

import pytest

from serfd import client
from tests.end_to_end.processes import SERFCTL, agents, until, until_is
from tests.releases.sources import ROOT, last_release_in

__all__ = ["agents"]

pytestmark = [pytest.mark.daemon, pytest.mark.long]

SECRET = "correct horse battery"


def start(agents, folder, job, code, running):
    """Start a member that has the folder's name, join it to those in `running`, and add it."""
    config = {
        "state_dir": str(folder),
        "services": {"web": {"port": 80}},
        "plugins": {"runner": {"secret": SECRET, "jobs": {"deploy": job}}},
    }
    agent = agents.prepare("serfd", folder.name, config=config, env={"PYTHONPATH": str(code)})
    agents.launch(agent)
    for other in running:
        agent.join(other)
    running.append(agent)


def wait_until_all_serve(running):
    for agent in running:
        with client.connect(agent.rpc_addr) as serf:
            until_is(
                f"the instances on {agent.name}",
                lambda serf=serf: [it.health for it in serf.services("web")],
                ["passing"] * 3,
            )


def serfctl(agent, command, *words):
    words = [SERFCTL, command, f"-rpc-addr={agent.rpc_addr}", *words]
    return subprocess.Popen(words, env=os.environ | {"SERFD_RUNNER_SECRET": SECRET})


@pytest.mark.parametrize("new", ["n2", "n3"])
def test_either_release_stops_a_deploy_and_all_go_back(agents, tmp_path, new):
    old, log, go_on = last_release_in(tmp_path / "old"), tmp_path / "log", tmp_path / "go-on"
    running = []
    for name in "n1", "n2", "n3":
        wait = f"[ {name}$0 != n22 ] || until [ -e {go_on} ]; do sleep 0.1; done"
        script = f"echo {name}:$0 >> {log}; {wait}"
        job = {
            "command": ["sh", "-c", script, "{version}"], "arguments": {"version": "[12]"},
            "drain": "web", "drain_delay": "0s", "healthy_for": "0s", "converge": True,
        }  # fmt: skip
        start(agents, tmp_path / name, job, ROOT if name == new else old, running)

    wait_until_all_serve(running)
    assert serfctl(running[2], "run", "-timeout=60s", "deploy", "version=1").wait() == 0
    log.write_text("")
    with serfctl(running[2], "run", "-timeout=60s", "deploy", "version=2") as deploy:
        try:
            until("the program runs on n2", lambda: "n2:2" in log.read_text())
            is_stopped = serfctl(running[2], "deploys", "-stop", "web").wait() == 0
        finally:
            go_on.touch()
    assert (is_stopped, deploy.returncode) == (True, 1)
    runs = ["n1:2", "n2:2", "n1:1", "n2:1"]
    until_is("the runs", lambda: sorted(log.read_text().split()), sorted(runs))
    wait_until_all_serve(running)


def test_members_of_both_releases_wait_for_the_rollback_of_the_one_at_fault(agents, tmp_path):
    old, log, broken = last_release_in(tmp_path / "old"), tmp_path / "log", tmp_path / "broken"
    running = []
    for name, code in ("n1", ROOT), ("n2", old), ("n3", ROOT):
        script = f"echo {name}:$0 >> {log}; [ {name} != n3 ] || [ ! -e {broken} ]"
        job = {
            "command": ["sh", "-c", script, "{version}"], "arguments": {"version": "[12]"},
            "drain": "web", "drain_delay": "0s", "healthy_for": "0s", "converge": True,
        }  # fmt: skip
        start(agents, tmp_path / name, job | {"converge_retry": True}, code, running)
    wait_until_all_serve(running)
    assert serfctl(running[1], "run", "-timeout=60s", "deploy", "version=1").wait() == 0
    log.write_text("")
    broken.touch()
    assert serfctl(running[1], "run", "-timeout=60s", "deploy", "version=2").wait() == 1
    status = [SERFCTL, "status", f"-rpc-addr={running[2].rpc_addr}"]
    until(
        "the rollback has failed",
        lambda: b"is repeated" in subprocess.run(status, capture_output=True, check=False).stdout,
    )
    broken.unlink()
    until("all have gone back", lambda: {"n1:1", "n2:1"} <= set(log.read_text().split()), limit=60)
    assert log.read_text().split()[:5] == ["n1:2", "n2:2", "n3:2", "n3:1", "n3:1"]
    wait_until_all_serve(running)


def logging_job(name, log):
    return {
        "command": ["sh", "-c", f"echo {name}:$0 >> {log}", "{version}"],
        "arguments": {"version": "[12]"},
        "drain": "web",
        "drain_delay": "0s",
        "healthy_for": "0s",
        "converge": True,
    }


def deploy_without(agent, excepted, version):
    options = [f"-rpc-addr={agent.rpc_addr}", "-except", excepted]
    return subprocess.run(
        [SERFCTL, "run", *options, "deploy", f"version={version}"],
        env=os.environ | {"SERFD_RUNNER_SECRET": SECRET},
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )


def deploys(agent):
    words = [SERFCTL, "deploys", "-format=json", f"-rpc-addr={agent.rpc_addr}"]
    services = json.loads(subprocess.check_output(words))["services"]
    return [deploy for each in services for deploy in each["deploys"]]


def test_both_releases_take_part_in_a_deploy_with_exceptions(agents, tmp_path):
    old, log = last_release_in(tmp_path / "old"), tmp_path / "log"
    running = []
    for name, code in ("n1", old), ("n2", ROOT), ("n3", ROOT):
        start(agents, tmp_path / name, logging_job(name, log), code, running)
    wait_until_all_serve(running)

    done = deploy_without(running[0], "n3", 2)
    assert done.returncode == 0, done.stdout + done.stderr
    until_is("the runs", lambda: log.read_text().split(), ["n1:2", "n2:2", "n3:2"])
    wait_until_all_serve(running)


def test_the_last_release_reads_the_stored_record_of_a_deploy_with_exceptions(agents, tmp_path):
    old, log = last_release_in(tmp_path / "old"), tmp_path / "log"
    running, jobs = [], {}
    for name in "n1", "n2", "n3":
        jobs[name] = logging_job(name, log)
        start(agents, tmp_path / name, jobs[name], ROOT, running)
    wait_until_all_serve(running)
    assert deploy_without(running[0], "n3", 1).returncode == 0
    until("n3 has caught up", lambda: "n3:1" in log.read_text())
    for agent in running:
        agent.kill()
    running.clear()
    start(agents, tmp_path / "n1", jobs["n1"], old, running)
    until_is("the deploys", lambda: [it["result"] for it in deploys(running[0])], ["succeeded"])
