"""Run with `pytest test_recipes.py`, beside the five plugins."""

import os
import sqlite3
from contextlib import closing

import cache
import chat
import inventory
import known_hosts
import pytest
import yaml
import yaml_inventory


@pytest.mark.parametrize("size", [2, 3])
def test_one_member_posts_a_failure(serf_cluster, monkeypatch, size):
    posts = []
    monkeypatch.setattr(chat, "post", lambda url, text: posts.append(text))
    cluster = serf_cluster(size)
    cluster.load(chat, on=cluster.names, url="unused", once=True)
    cluster.fail("n2")
    cluster.run(120)
    assert posts == ["n2 (10.0.0.2): failed"]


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
    for name, payload in ("invalidate", "a"), ("deploy", "b"), ("invalidate", "c"):
        cluster.user_event(name, payload)
    assert (tmp_path / "calls").read_text() == "DEL page:a\nDEL page:c\n"


def test_the_yaml_file_drops_a_failed_member(serf_cluster, tmp_path):
    cluster = serf_cluster(2)
    cluster.load(yaml_inventory, directory=str(tmp_path))
    cluster.fail("n2")
    [member] = yaml.safe_load((tmp_path / "members.yaml").read_text())
    assert (member["name"], member["ip"], member["status"]) == ("n1", "10.0.0.1", "alive")
