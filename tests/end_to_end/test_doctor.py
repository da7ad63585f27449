"""An operator's mistakes on real networks: `doctor` and `status` name the cause and the node."""

import json
import signal
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.end_to_end.hosts import switch
from tests.end_to_end.processes import SERFCTL, SERFD, AgentProcess, toml, until
from tests.programs import require

pytestmark = [pytest.mark.daemon, pytest.mark.long]
__all__ = ["switch"]

KEY, OTHER_KEY = "A" * 43 + "=", "B" * 42 + "A="


class Machines:
    """n1, n2 and n3, each on its host."""

    def __init__(self, hosts, folder):
        self.hosts = dict(zip(("n1", "n2", "n3"), hosts, strict=True))
        self.agents = {}
        self._folder = folder

    def start(self, name, kind="serfd", bind="", **settings):
        settings = {
            "encrypt_key": KEY,
            "retry_join": ["10.9.0.1"],
            "retry_interval": "1s",
        } | settings
        config = self._folder / f"{name}.{'toml' if kind == 'serfd' else 'json'}"
        config.write_text((toml if kind == "serfd" else json.dumps)(settings))
        command = self.hosts[name].prefix + (
            [SERFD] if kind == "serfd" else [require(kind), "agent"]
        )
        options = [f"-config-file={config}"]
        self.agents[name] = AgentProcess(kind, name, command, options, folder=self._folder, env={})
        self.agents[name].launch(bind or f"10.9.0.{name[1]}:7946", "127.0.0.1:7373")

    def wait_until_met(self, name, count=3):
        members = self.agents[name].members
        until(f"{name} has met all", lambda: len(self.hosts[name].call(members)) == count)

    def drop(self, name, match):
        chain = f"chain i {{ type filter hook input priority 0; iif eth0 {match} drop; }}"
        self.hosts[name].run(require("nft"), f"table inet t {{ {chain}; }}")

    def ask(self, name, *argv):
        argv = [*self.hosts[name].prefix, SERFCTL, *argv, "-format=json"]
        done = subprocess.run(argv, capture_output=True, text=True, timeout=60)
        print(name, done.stdout, done.stderr)
        return done.returncode, json.loads(done.stdout)

    def examine_n3(self):
        """Return what n1 and n3 say."""
        with ThreadPoolExecutor() as pool:
            return list(pool.map(lambda name: self.ask(name, "doctor", "n3"), ("n1", "n3")))


@pytest.fixture
def machines(switch, tmp_path):
    made = Machines(switch.hosts, tmp_path)
    yield made
    for agent in made.agents.values():
        agent.kill()
        print(f"--- {agent.name}:\n{agent.log()}")


def blamed(answer):
    """Return the exit status, and the findings that are no mere consequences."""
    status, found = answer
    causes = [it for it in found["findings"] if it["kind"] not in ("slow", "suspected")]
    return status, {(each["kind"], *each["nodes"]) for each in causes}


@pytest.mark.parametrize(
    ("kind", "from_outside", "settings"),
    [
        ("udp", "udp", {}),
        ("tcp", "tcp", {}),
        ("mtu", "mtu", {}),
        ("address", "unreachable", {"advertise": "10.9.0.99:7946"}),
        ("loopback", "loopback", {"bind": "127.0.0.1:7946"}),
    ],
)
def test_a_fault_of_one_member_is_found_there_and_from_outside(
    machines, kind, from_outside, settings
):
    if kind in ("udp", "tcp"):
        machines.drop("n3", f"{kind} dport 7946")
    elif kind == "mtu":
        machines.hosts["n3"].ip("link set eth0 mtu 1200")
    machines.start("n1")
    machines.start("n2")
    machines.wait_until_met("n2", 2)
    machines.start("n3", **settings)
    machines.wait_until_met("n3")
    outside, inside = machines.examine_n3()
    assert blamed(inside) == blamed(machines.ask("n3", "status")) == (1, {(kind, "n3")})
    assert blamed(outside) == (1, {(from_outside, "n3")})
    assert blamed(machines.ask("n1", "status")) == (0, set())
    if kind == "mtu":  # less IP and UDP; a veth also lets a VLAN tag's 4 bytes pass
        assert f"over {1200 - 28 + 4} bytes" in inside[1]["findings"][0]["cause"]


def test_a_reload_ends_a_finding_whose_cause_is_repaired(machines):
    def kinds():
        return {kind for kind, *_ in blamed(machines.ask("n2", "status"))[1]}

    machines.drop("n2", "tcp dport 7946")
    machines.start("n1")
    machines.start("n2")
    machines.wait_until_met("n2", 2)
    machines.agents["n2"].wait_for_log("TCP from n1 does not reach n2")
    machines.hosts["n2"].run(require("nft"), "delete table inet t")
    assert kinds() == {"tcp"}
    machines.agents["n2"].signal(signal.SIGHUP)
    until("the finding has ended", lambda: not kinds(), limit=12)


def test_the_advice_for_a_tunnel_that_drops_only_full_segments_is_sufficient(machines):
    for name in ("n1", "n2"):
        machines.hosts[name].ip("link set eth0 gso_max_segs 1")  # so that nft sees each segment
        machines.drop(name, "meta length > 1450")
        machines.start(name)
    machines.wait_until_met("n2", 2)
    status, found = machines.ask("n2", "doctor")
    assert blamed((status, found)) == (1, {("mtu", "n2", "n1")})
    assert "lower gossip.packet_size_max to 1200" in found["findings"][0]["remedy"]
    # One end is enough: n2 accepts n1's connections, and opens its own.
    machines.agents["n2"].kill()
    machines.start("n2", gossip={"packet_size_max": 1200})
    machines.wait_until_met("n2", 2)
    for name, other in (("n1", "n2"), ("n2", "n1")):
        assert blamed(machines.ask(name, "doctor")) == (0, {("settings", name, other)})


@pytest.mark.parametrize("seed", ["serfd", pytest.param("serf", marks=pytest.mark.interop)])
def test_a_wrong_key_and_a_wrong_label_are_told_apart(machines, seed):
    machines.start("n1", seed)
    machines.hosts["n1"].call(machines.agents["n1"].wait_until_ready)
    machines.start("n2", encrypt_key=OTHER_KEY)
    machines.start("n3", cluster_label="other")
    for name, kind in (("n2", "key"), ("n3", "label")):
        machines.agents[name].wait_for_log("Join failed")
        assert blamed(machines.ask(name, "doctor")) == (1, {("join", name), (kind, name)})
        status, found = machines.ask(name, "status")
        assert (status, kind in found["findings"][0]["remedy"]) == (1, True)


@pytest.mark.interop
def test_a_healthy_cluster_with_serf_and_loss_has_no_fault(machines):
    for name in machines.hosts:
        machines.drop(name, "numgen inc mod 20 == 7")
        machines.start(name, "serf" if name == "n2" else "serfd")
    machines.wait_until_met("n1")
    machines.wait_until_met("n3")
    for status, found in machines.examine_n3():
        assert (status, found["findings"], len(found["tested"])) == (0, [], 3)
        assert [each[:3] for each in found["untested"]] == ["n2:"]


def test_the_history_survives_a_kill(agents, tmp_path):
    agent = agents.start("serfd", "n1", config={"state_dir": str(tmp_path / "state")})
    with agent.client() as client:
        client.tags({"role": "web\n"})
    log = tmp_path / "state/history.sqlite-wal"
    until("it is written", lambda: log.exists() and b"role" in log.read_bytes())
    agent.kill()
    agent.restart()
    argv = [SERFCTL, "history", "n1", "-since=1h", f"-rpc-addr={agent.rpc_addr}"]
    started, changed, again, restored = subprocess.check_output(argv, text=True).splitlines()
    assert changed.endswith("n1  tag role=web\\n added")
    assert restored.endswith("n1  tag role=web\\n added")  # a client's tag outlasts the restart
    assert started.split()[-1] == again.split()[-1] == "started"
