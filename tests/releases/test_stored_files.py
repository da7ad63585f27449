"""The files that each release stored open whole. `record.py` shows what happened before."""

import hmac
import json
import shutil

import pytest

from serfd.hooks import hookimpl
from serfd.serf.snapshot import replay
from serfd.storage.keyring_file import load_keyring
from serfd.storage.tags_file import load_tags
from tests.releases.conftest import RELEASES
from tests.releases.surface import get

since_0_2 = pytest.mark.parametrize("release", RELEASES[1:], ids=lambda path: path.name)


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


@since_0_2
def test_a_journal_has_the_time_of_a_status_and_the_member_before_an_update(cluster):
    listener = cluster.load(Listener, durable=True)
    assert [dict(each.tags) for each in listener.before] == [{"role": "web"}]
    assert listener.updated[0].since == listener.before[0].since > 0


@since_0_2
def test_maintenance_continues(cluster):
    cluster.load("health", checks={"app": {"ttl": "30s"}})
    cluster.run(5)
    assert cluster.member("n1", seen_by="n2").tags["health"] == "maint"


@since_0_2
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
