"""Rolling deploys on daemons of the last release and today, with a rollback and an upgrade."""

import subprocess

import pytest

from serfd import client
from tests.end_to_end.processes import SERFCTL, agents, until_is
from tests.releases.sources import ROOT, last_release_in

__all__ = ["agents"]

pytestmark = [pytest.mark.daemon, pytest.mark.long]


def test_each_release_repairs_what_a_deploy_of_the_other_has_left(agents, tmp_path):
    old = last_release_in(tmp_path / "old")
    running = {}

    def start(name, code):
        script = f"echo {name} >> {tmp_path}/order; test ! -e {tmp_path}/fails-on-{name}"
        job = {
            "command": ["sh", "-c", script], "unsigned": True, "drain": "web", "healthy_min": 2,
            "drain_delay": "0s", "healthy_for": "0s",
        }  # fmt: skip
        config = {
            "state_dir": str(tmp_path / name),
            "services": {each: {"name": "web", "port": 80} for each in "ab"},
            "plugins": {"runner": {"jobs": {"deploy": job}}},
        }
        agent = agents.prepare("serfd", name, config=config, env={"PYTHONPATH": str(code)})
        if (before := running.get(name)) is not None:
            before.kill()
            agent.launch(before.bind, before.rpc_addr)
            agent.wait_until_ready()
        else:
            agents.launch(agent)
        running[name] = agent
        for other in running.keys() - {name}:
            agent.join(running[other])

    def serve(expected):
        for agent in running.values():
            with client.connect(agent.rpc_addr) as serf:
                until_is(
                    f"the healthy instances on {agent.name}",
                    lambda serf=serf: sorted(
                        it.node for it in serf.services("web") if it.health == "passing"
                    ),
                    sorted(expected * 2),
                )

    def deploy(fails_on=""):
        (marker := tmp_path / f"fails-on-{fails_on}").touch()
        (order := tmp_path / "order").write_text("")
        words = ["run", f"-rpc-addr={running['n1'].rpc_addr}", "-timeout=60s", "deploy"]
        done = subprocess.run([SERFCTL, *words], capture_output=True, text=True, check=False)
        marker.unlink()
        assert done.returncode == bool(fails_on), done.stdout + done.stderr
        return order.read_text().split()

    start("n1", old)
    start("n2", ROOT)
    serve(["n1", "n2"])
    for then in old, ROOT:
        assert deploy(fails_on="n2") == ["n1", "n2"]
        start("n2", then)
        serve(["n1"])
        assert deploy() == ["n2", "n1"]
        serve(["n1", "n2"])
