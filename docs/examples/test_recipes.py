"""Run with `pytest test_recipes.py`, beside the five plugins and the three scripts."""

import io
import json
import os
import sqlite3
from contextlib import closing
from pathlib import Path

import cache
import chat
import inventory
import known_hosts
import pytest
import yaml
import yaml_inventory
from msgspec.structs import replace

HERE = Path(__file__).absolute().parent
LATIN_1 = b"b\xfcro".decode(errors="surrogateescape")


@pytest.mark.parametrize("size", [2, 3])
def test_one_member_posts_a_crash_and_the_return(serf_cluster, monkeypatch, size):
    posts = []
    monkeypatch.setattr(chat, "post", lambda url, text: posts.append(text))
    cluster = serf_cluster(size)
    cluster.load(chat, on=cluster.names, url="unused", once=True)
    cluster.fail("n2")
    cluster.run(20)
    cluster.restart("n2")
    cluster.run(20)
    assert posts == ["n2 (10.0.0.2) is down", "n2 is back"]


def test_a_name_in_the_chat_notifies_nobody(monkeypatch):
    requests = []
    monkeypatch.setattr(chat, "urlopen", lambda it, timeout: requests.append(it) or io.BytesIO())
    chat.post("http://localhost/", f"<!channel> & @everyone {LATIN_1}")
    [request] = requests
    assert json.loads(request.data) == {"text": "&lt;!channel&gt; &amp; @\u200beveryone b\ufffdro"}
    assert request.get_header("User-agent") == "serfd"


def test_the_table_of_a_pair_shows_a_crash(serf_cluster, tmp_path):
    cluster = serf_cluster(2)
    cluster.load(inventory, path=str(tmp_path / "db"))
    cluster.update_tags("n2", role="db")
    cluster.fail("n2")
    with closing(sqlite3.connect(tmp_path / "db")) as db:
        assert db.execute("SELECT * FROM members").fetchall() == [
            ("n1", "10.0.0.1", "alive", "{}"),
            ("n2", "10.0.0.2", "failed", '{"role": "db"}'),
        ]


def test_names_that_are_not_utf_8_get_a_row_each(serf_cluster, tmp_path):
    cluster = serf_cluster(2)
    plugin = cluster.load(inventory, path=str(tmp_path / "db"))
    plugin.update([replace(cluster.member("n2"), name=it) for it in (LATIN_1, "b\udcf6ro")])
    with closing(sqlite3.connect(tmp_path / "db")) as db:
        assert db.execute("SELECT count(*) FROM members").fetchall() == [(2,)]


def test_known_hosts_has_only_the_members_with_a_valid_key(serf_cluster, tmp_path):
    key, path = tmp_path / "key.pub", tmp_path / "known_hosts"
    key.write_text("ssh-ed25519 AAAA root@n1\n")
    cluster = serf_cluster(4)
    cluster.load(known_hosts, path=str(path), public_key=str(key))
    cluster.update_tags("n2", ssh="BB+/")
    cluster.update_tags("n3", ssh="CCCC\n* ssh-ed25519 CCCC")
    assert path.read_text() == "n1,10.0.0.1 ssh-ed25519 AAAA\nn2,10.0.0.2 ssh-ed25519 BB+/\n"


def test_each_event_deletes_its_key(serf_cluster, tmp_path, monkeypatch):
    (tmp_path / "redis-cli").write_text(f'#!/bin/sh\necho "$4 $5" >> {tmp_path}/calls\n')
    (tmp_path / "redis-cli").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    cluster = serf_cluster(2)
    cluster.load(cache, prefix="page:")
    cluster.user_event("deploy", "v1")
    for payload in b"a", b"caf\xe9", b"\0", b"c":
        cluster.user_event("invalidate", payload)
    assert (tmp_path / "calls").read_bytes() == b"DEL page:a\nDEL page:caf\xe9\nDEL page:c\n"


def test_the_yaml_file_drops_a_failed_member(serf_cluster, tmp_path):
    cluster = serf_cluster(2)
    cluster.load(yaml_inventory, directory=str(tmp_path))
    cluster.fail("n2")
    [member] = yaml.safe_load((tmp_path / "members.yaml").read_text())
    assert (member["name"], member["ip"], member["status"]) == ("n1", "10.0.0.1", "alive")


@pytest.mark.parametrize("tag", ["08", "12e3", "-1.5e3", "+.5", "0o17", "0x1F", "no", LATIN_1])
def test_a_tag_stays_text_for_every_reader_of_yaml(serf_cluster, tmp_path, tag):
    cluster = serf_cluster(1)
    cluster.load(yaml_inventory, directory=str(tmp_path))
    cluster.update_tags("n1", rack=tag)
    text = (tmp_path / "members.yaml").read_text()
    assert ('rack: "b\\uFFFDro"' if tag == LATIN_1 else f"rack: '{tag}'") in text
    assert "ip: 10.0.0.1\n  port: 7946\n" in text


def test_the_audit_log_tells_tags_from_a_role(serf_cluster, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    cluster = serf_cluster(2)
    cluster.load("script", handlers=[f"member-failed,member-update='{HERE}/audit.sh'"], wait=True)
    cluster.update_tags("n2", rack="7")
    cluster.update_tags("n2", role="a \\c")
    cluster.fail("n2")
    assert [it.split(" ", 1)[1] for it in Path("audit.log").read_text().splitlines()] == [
        "member-update n2 10.0.0.2 role=[] tags=[rack=7]",
        "member-update n2 10.0.0.2 role=[a \\c] tags=[rack=7,role=a \\c]",
        "member-failed n2 10.0.0.2 role=[a \\c] tags=[rack=7,role=a \\c]",
    ]


def test_each_valid_version_is_deployed_once_and_in_order(serf_cluster, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    cluster = serf_cluster(3)
    handlers = [f"user:deploy='{HERE}/deploy.sh'"]
    cluster.load("script", "deploy", on=cluster.names, handlers=handlers, once=True)
    for version in "v1.2", "", "-rf", "..", "v1; reboot", "v1\nv2", "v1.3":
        cluster.user_event("deploy", version)
    cluster.restart("n2")
    cluster.run(120)
    lines = Path("deploys.log").read_text().splitlines()
    assert [line.split()[-1] for line in lines] == ["v1.2", "v1.3"]


@pytest.fixture
def following(serf_cluster, tmp_path, monkeypatch):
    """A cluster in which n1 and n2 follow the tag of `ca`, and have installed A1."""
    installer = tmp_path / "install-certificate"
    installer.write_text('#!/bin/sh\ntest ! -e is-down && echo "$1" >> "$SERF_SELF_NAME.log"\n')
    installer.chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    monkeypatch.chdir(tmp_path)
    cluster = serf_cluster(3)
    cluster.join("ca", tags={"cert": "A1", "rack": "7"})
    follow(cluster, ["n1", "n2"])
    return cluster


def follow(cluster, names):
    handlers = [f"member-join,member-update='{HERE}/follow-cert.sh'"]
    cluster.load("script", "cert", on=names, handlers=handlers, resync_members=True)
    cluster.run(1)


def publish(cluster, *serials):
    for serial in serials:
        cluster.update_tags("ca", cert=serial)
        cluster.run(1)


def installed(name):
    return Path(f"{name}.log").read_text().split()


def test_a_host_installs_each_serial_once_and_rolls_back(following):
    publish(following, "B2", "A1")
    following.update_tags("ca", rack="8")
    following.restart("n2")
    following.run(60)
    assert installed("n1") == installed("n2") == ["A1", "B2", "A1"]


def test_a_host_that_was_off_installs_only_the_latest(following):
    following.fail("n2")
    publish(following, "B2", "C3")
    following.restart("n2")
    following.run(60)
    assert installed("n2") == ["A1", "C3"]


def test_a_host_that_was_cut_off_catches_up(following):
    with following.partition("n2"):
        publish(following, "B2", "C3")
        assert installed("n2") == ["A1"]
    following.run(60)
    assert installed("n2") == ["A1", "C3"]


def test_a_new_host_installs_the_current_serial(following):
    publish(following, "B2")
    following.join("n4")
    follow(following, ["n4"])
    assert installed("n4") == ["B2"]


def test_a_host_that_is_behind_catches_up_when_the_ca_is_back(following):
    following.fail("n2")
    publish(following, "B2")
    following.fail("ca")
    following.restart("n2")
    following.run(60)
    assert installed("n2") == ["A1"]
    following.restart("ca", tags={"cert": "B2"})
    following.run(60)
    assert installed("n2") == ["A1", "B2"]


def test_a_failed_installation_is_repeated_with_the_latest_serial(following):
    Path("is-down").touch()
    with following.errors_allowed():
        publish(following, "B2", "C3")
        following.run(120)
        assert following.problems()
        Path("is-down").unlink()
        following.run(120)
    assert installed("n1") == installed("n2") == ["A1", "C3"]
    assert not following.problems()


def test_only_a_valid_serial_of_the_ca_counts(following):
    following.update_tags("n3", cert="B2")
    publish(following, "B2; reboot", "", "-rf")
    assert installed("n1") == ["A1"]
