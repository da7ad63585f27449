"""Stopping a deploy and going back, on real daemons of 0.6.0 and of today."""

import os
import subprocess

import pytest

from serfd import client
from tests.releases.sources import ROOT, code_of
from tests.system.processes import SERFCTL, agents, until, until_is

__all__ = ["agents"]

pytestmark = [pytest.mark.daemon, pytest.mark.long]

SECRET = "correct horse battery"


@pytest.mark.parametrize("new", ["n1", "n2", "n3"])
def test_one_newer_member_stops_a_deploy_and_all_go_back(agents, tmp_path, new):
    old, log, go_on = code_of("0.6.0", tmp_path / "old"), tmp_path / "log", tmp_path / "go-on"
    running = []
    for name in "n1", "n2", "n3":
        wait = f"[ {name}$0 != n22 ] || until [ -e {go_on} ]; do sleep 0.1; done"
        script = f"echo {name}:$0 >> {log}; {wait}"
        job = {
            "command": ["sh", "-c", script, "{version}"], "arguments": {"version": "[12]"},
            "drain": "web", "drain_delay": "0s", "healthy_for": "0s", "converge": True,
        }  # fmt: skip
        config = {
            "state_dir": str(tmp_path / name),
            "services": {"web": {"port": 80}},
            "plugins": {"runner": {"secret": SECRET, "jobs": {"deploy": job}}},
        }
        code = ROOT if name == new else old
        running.append(agents.prepare("serfd", name, config=config, env={"PYTHONPATH": str(code)}))
        agents.launch(running[-1])
        for other in running[:-1]:
            running[-1].join(other)

    def wait_until_all_serve():
        for agent in running:
            with client.connect(agent.rpc_addr) as serf:
                until_is(
                    f"the instances on {agent.name}",
                    lambda serf=serf: [it.health for it in serf.services("web")],
                    ["passing"] * 3,
                )

    def serfctl(command, *words):
        words = [SERFCTL, command, f"-rpc-addr={running[2].rpc_addr}", *words]
        return subprocess.Popen(words, env=os.environ | {"SERFD_RUNNER_SECRET": SECRET})

    wait_until_all_serve()
    assert serfctl("run", "-timeout=60s", "deploy", "version=1").wait() == 0
    log.write_text("")
    with serfctl("run", "-timeout=60s", "deploy", "version=2") as deploy:
        try:
            until("the program runs on n2", lambda: "n2:2" in log.read_text())
            is_stopped = serfctl("deploys", "-stop", "web").wait() == 0
        finally:
            go_on.touch()
    # A member that has finished cannot stop the older ones, and serfctl says so.
    assert (is_stopped, deploy.returncode) == ((False, 0) if new == "n1" else (True, 1))
    runs = ["n1:2", "n2:2", *(["n1:1", "n2:1"] if is_stopped else ["n3:2"])]
    until_is("the runs", lambda: sorted(log.read_text().split()), sorted(runs))
    wait_until_all_serve()
