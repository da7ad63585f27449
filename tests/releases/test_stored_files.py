"""The files that each release stored open whole. `record.py` shows what happened before."""

import hmac
import json
import shutil
from urllib.request import ProxyHandler, build_opener

import pytest

from serfd import client
from serfd.hooks import hookimpl
from serfd.serf.snapshot import replay
from serfd.storage.keyring_file import load_keyring
from serfd.storage.tags_file import load_tags
from tests.releases.conftest import since
from tests.releases.surface import get
from tests.system.processes import agents, free_port, until, until_is

__all__ = ["agents"]

FRAGILE = """
import os
from serfd.hooks import hookimpl

@hookimpl
def user_event():
    os._exit(1)
"""


@pytest.fixture
def stored(release, tmp_path):
    return shutil.copytree(release / "stored", tmp_path / "stored", copy_function=shutil.copyfile)


@pytest.fixture
def cluster(serf_cluster, stored):
    return serf_cluster(2, state_dir=stored / "state")


def test_the_snapshot(release, stored):
    text = (stored / "snapshot").read_text()
    found = replay(text.splitlines(), rejoin_after_leave=False)
    assert list(found.nodes) == ["one", "two"]
    for name, address in (found.nodes | found.lost).items():
        assert f"alive: {name} {address}\n" in text
    assert (found.clock, found.event_clock, found.incarnation, found.warnings) == (1, 1, 2, [])
    expected = ([], 2) if release.name == "0.1.0" else (["three"], 3)
    assert (list(found.lost), found.query_clock) == expected


def test_the_keyring_and_the_tags(stored):
    assert load_keyring(str(stored / "keyring")) == [b"fedcba9876543210", b"0123456789abcdef"]
    assert load_tags(str(stored / "tags")) == {"role": "web", "note": '<Köln> & "more"'}


def test_the_block_of_hosts_is_replaced(cluster, stored):
    before = (stored / "hosts").read_text()
    cluster.load("hosts", target=stored / "hosts", domain="lan")
    cluster.run(5)
    assert (stored / "hosts").read_text() == before.replace("fd00::3 n3.lan n3\n", "") != before


class Listener:
    def __init__(self, agent):
        self.heard = []

    @hookimpl
    def user_event(self, event):
        self.heard.append((event.name, event.payload))

    @hookimpl
    def member_join(self, members):
        self.heard += [(each.name, each.status.text, dict(each.tags)) for each in members]

    member_failed = member_leave = member_join

    @hookimpl
    def member_update(self, members, before):
        self.member_join(members)
        self.updated, self.before = members, before


def test_the_events_in_a_journal_are_delivered(cluster):
    assert cluster.load(Listener, durable=True).heard[:5] == [
        ("deploy", b"1.2\xff"),
        ("n2", "alive", {"role": "db"}),
        ("n4", "alive", {"city": "Köln"}),
        ("n3", "failed", {}),
        ("n4", "left", {"city": "Köln"}),
    ]


@since("0.2.0")
def test_a_journal_has_the_time_of_a_status_and_the_member_before_an_update(cluster):
    listener = cluster.load(Listener, durable=True)
    assert [dict(each.tags) for each in listener.before] == [{"role": "web"}]
    assert listener.updated[0].since == listener.before[0].since > 0


@since("0.2.0")
def test_maintenance_continues(cluster):
    cluster.load("health", checks={"app": {"ttl": "30s"}})
    cluster.run(5)
    assert cluster.member("n1", seen_by="n2").tags["health"] == "maint"


@since("0.2.0")
def test_the_runner_shows_a_past_run_and_refuses_its_request(cluster, stored):
    (run,) = json.loads((stored / "state/runner/requests.json").read_text())
    secret = "correct horse battery staple"
    runner = cluster.load("runner", secret=secret, jobs={"greet": {"command": ["true"]}})
    body = json.dumps({"job": "greet", "id": run, "time": int(runner._signing_clock())})
    signature = hmac.new(secret.encode(), body.encode(), "sha256").hexdigest()
    assert b"received before" in cluster.query("run", f"{signature} {body}")["n1"]
    cluster.load("http")
    status, shown = get(cluster, "127.0.0.1:7380", f"/v1/runner/runs/{run}")
    assert status == 200
    assert json.loads(shown).items() >= {"job": "greet", "exit": 0, "stdout": "hello\n"}.items()


@since("0.3.0")
def test_the_snapshot_has_the_digests_of_handled_events_and_queries(stored):
    found = replay((stored / "snapshot").read_text().splitlines(), rejoin_after_leave=False)
    sizes = {clock: [len(each) for each in lines] for clock, lines in found.handled.items()}
    # Each line has a Lamport time, and 16 bytes for each message.
    assert sizes == {"event-clock": [24], "query-clock": [24, 8, 8]}


@since("0.3.0")
def test_a_once_job_makes_up_what_was_due_after_its_watermark(serf_cluster, stored):
    """The release ran the job in the first three minutes of the simulation's day."""
    cluster = serf_cluster(1, state_dir=stored / "once/state")
    cluster.run(310)
    runs = stored / "once/state/runner/runs"
    earlier = set(runs.iterdir())
    cluster.load("runner", jobs={"tick": {"command": ["true"], "every": "1m", "once": True}})
    cluster.run(45)
    assert (len(earlier), len(set(runs.iterdir()) - earlier)) == (3, 2)


@since("0.3.0")
@pytest.mark.daemon
def test_a_daemon_continues_with_services_reports_keys_history_and_set_aside_events(agents, stored):
    def get_json(path):
        url = f"http://127.0.0.1:{port}/v1/{path}"
        with build_opener(ProxyHandler({})).open(url) as response:
            return json.load(response)

    state, port, forever = stored / "services/state", free_port(), {"ttl": "876000h"}
    set_aside = state / "fragile/set-aside.jsonl"
    events_before = set_aside.read_text()
    (stored / "fragile.py").write_text(FRAGILE)
    config = {
        "plugin_dirs": [str(stored)],
        "encrypt_key": "MDEyMzQ1Njc4OWFiY2RlZg==",
        "state_dir": str(state),
        "services": {"web": {"port": 8080, "check": forever}},
        "plugins": {
            "fragile": {"own_process": True},
            "health": {"checks": {"app": forever}},
            "http": {"listen": [f"127.0.0.1:{port}"]},
        },
    }
    agent = agents.start("serfd", "four", config=config)
    agent.wait_for_log("serving at")
    with client.connect(agent.rpc_addr) as serf:
        assert agent.tags_of("four")["health"] == "maint"
        assert set(serf.list_keys().keys) == {config["encrypt_key"], "ZmVkY2JhOTg3NjU0MzIxMA=="}
        serf.event("poison")
        serf.maintenance(enable=False)
        until_is("the node's health", lambda: agent.tags_of("four")["health"], "passing")
        found = until("the services", serf.services)
    assert [(each.id, each.name, each.port, each.health) for each in found] == [
        ("api-1", "api", 9002, "warning"),
        ("api-2", "api", 9003, "maint"),
        ("web", "web", 8080, "passing"),
    ]
    assert (list(found[0].tags), found[0].meta, found[0].weight) == (["a"], {"city": "Köln"}, 3)
    assert "the queue is long" in json.dumps(get_json("checks"))
    assert get_json("health/app")["note"] == "fine"
    history = json.dumps(get_json("history?limit=100"))
    assert history.index("maintenance of api-2 begins: new version") < history.index("stopped")
    until("the event is set aside", lambda: "poison" in set_aside.read_text())
    assert set_aside.read_text().startswith(events_before)
