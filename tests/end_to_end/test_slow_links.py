"""Real daemons in three regions, of which one is behind a link with a round trip of almost 2 s."""

import json
import subprocess
from contextlib import closing
from random import Random

import pytest

from serfd import client
from serfd.sim.faults import Network
from tests.end_to_end.lossy_links import LossyLinks
from tests.end_to_end.processes import SERFCTL, SERFD, until, until_is

pytestmark = [pytest.mark.daemon, pytest.mark.long]

RPC = "127.0.0.1:7373"
REGIONS = {"n1": 0.01, "n2": 0.03, "n3": 0.095}
"""Seconds from each host to the backbone."""
LAG = 0.8
"""Seconds more in each direction for n3: its round trips take 1.8 s and 1.85 s."""


def settings(name, folder):
    deploy = {
        "command": ["sh", "-c", f"echo $0 > {folder}/{name}.version", "{version}"],
        "arguments": {"version": "[0-9]"},
        "unsigned": True,
        "drain": "web",
        "drain_delay": "0s",
        "healthy_for": "1s",
    }
    return {
        "retry_join": ["10.9.0.1"],
        "retry_interval": "1s",
        "remote_maint": True,
        "state_dir": str(folder / name),
        "services": {"web": {"port": 80}},
        "plugins": {"runner": {"jobs": {"deploy": deploy}}},
    }


def test_a_member_behind_a_slow_link_is_asked_drained_and_deployed_to(agents, tmp_path):
    def serfctl(name, *argv):
        argv = [*links.hosts[name].prefix, SERFCTL, *argv]
        done = subprocess.run(argv, capture_output=True, text=True, timeout=180, check=False)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def healths(name):
        def ask():
            with client.connect(RPC) as serf:
                return {(it.node, it.name): it.health for it in serf.services(stale=True)}

        return links.hosts[name].call(ask)

    network = Network(Random(1), latency=0.0, jitter=0.005, loss=0.0)
    for name, latency in REGIONS.items():
        network.second_site([name], latency)
    all_passing, daemons = {(name, "web"): "passing" for name in REGIONS}, {}
    with closing(LossyLinks(network, list(REGIONS))) as links:
        links.start()
        for name, host in links.hosts.items():
            config, command = settings(name, tmp_path), [*host.prefix, SERFD]
            daemons[name] = agents.prepare("serfd", name, config=config, command=command)
            daemons[name].launch(f"10.9.0.{name[1]}:7946", RPC)
        for name, host in links.hosts.items():
            host.call(daemons[name].wait_until_ready)
            until_is(f"{name}'s instances", lambda name=name: healths(name), all_passing)

        with network.slow("n3", LAG):
            maint = ["maint", "-wait", "-delay=0s", "-node=n3", "-service=web"]
            serfctl("n1", *maint, "-enable")
            until_is("n3's instance", lambda: healths("n2")["n3", "web"], "maint")
            serfctl("n1", *maint, "-disable")
            until_is("n1's instances", lambda: healths("n1"), all_passing)

            status = json.loads(serfctl("n1", "status", "-all", "-format=json"))
            assert (status["answered"], status["silent"]) == (3, [])

            serfctl("n1", "run", "-timeout=150s", "deploy", "version=2")
            assert [(tmp_path / f"{name}.version").read_text() for name in REGIONS] == ["2\n"] * 3

            def register():
                with client.connect(RPC) as serf:
                    serf.register("worker", port=81, check={"ttl": "1h"})

            links.hosts["n3"].call(register)
            until("n1 has the new instance", lambda: ("n3", "worker") in healths("n1"))

        history = serfctl("n1", "history", "n3").splitlines()
        assert any("instance web" in line for line in history)
        assert [it for it in history if "failed" in it or ("web" in it and "critical" in it)] == []
