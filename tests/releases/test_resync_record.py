"""0.8.0 opens today's records of `resync_members`, and today's serfd opens those of releases."""

import json
import os
import subprocess
import sys

import pytest

from tests.releases.sources import ROOT, code_of

pytestmark = pytest.mark.slow

PROGRAM = """
import json, sys
from serfd.hooks import hookimpl
from serfd.testing import SerfCluster

state_dir, step = sys.argv[1:]
calls = []

class Pool:
    @hookimpl
    def member_failed(self, members):
        calls.extend(f"{each.name} has failed" for each in members)

    @hookimpl
    def member_update(self, members, before):
        if step == "move":
            raise OSError("the pool is down")
        calls.extend(f"{each.name} was {dict(each.tags)}" for each in before)

with SerfCluster(4 if step == "move" else 2, resync_members=True, state_dir=state_dir) as cluster:
    if step == "tags":
        cluster.update_tags("n2", role="web")
    cluster.load(Pool)
    with cluster.errors_allowed():
        if step == "move":
            cluster.restart("n3", new_address=True)
        cluster.run(2 if step == "move" else 60)
    problems = [each.cause for each in cluster.problems() if each.kind == "format"]
print(json.dumps([sorted(calls), problems]))
"""

REFUSING_PROGRAM = """
import json, sys
from serfd.hooks import hookimpl
from serfd.testing import SerfCluster

state_dir, step = sys.argv[1:]
removed = []

class Pool:
    @hookimpl
    def member_update(self, before):
        if step == "outage":
            raise OSError("the pool is down")
        removed.extend(each.tags["role"] for each in before)

with SerfCluster(2, resync_members=True, state_dir=state_dir) as cluster, cluster.errors_allowed():
    if step == "start":
        cluster.update_tags("n2", role="db")
    cluster.load(Pool)
    for role in ("web", "db") if step == "outage" else ():
        cluster.update_tags("n2", role=role)
    cluster.run(60)
print(json.dumps(removed))
"""


def run(code, state_dir, step, program=PROGRAM):
    """Run a program with the code of a release, and return the JSON that it has printed."""
    ended = subprocess.run(
        [sys.executable, "-c", program, state_dir, step],
        cwd=code,
        env={**os.environ, "PYTHONPATH": str(code)},
        stdout=subprocess.PIPE,
        check=True,
    )
    return json.loads(ended.stdout)


def test_a_record_with_an_incomplete_move_outlasts_a_rollback_and_the_next_upgrade(tmp_path):
    old_code, state_dir = code_of("0.8.0", tmp_path / "0.8.0"), tmp_path / "state"
    run(ROOT, state_dir, "move")
    (record,) = state_dir.rglob("resync.d/pool.json")
    assert len(json.loads(record.read_text())["state"]["members"]) == 5
    assert run(old_code, state_dir, "start") == [["n3 has failed", "n4 has failed"], []]
    assert run(ROOT, state_dir, "tags") == [["n2 was {}"], []]


def test_a_record_in_which_a_refused_state_has_held_up_another_heals(tmp_path):
    old_code, state_dir = code_of("0.11.0", tmp_path / "0.11.0"), tmp_path / "state"
    run(old_code, state_dir, "outage", REFUSING_PROGRAM)
    assert run(old_code, state_dir, "start", REFUSING_PROGRAM) == []
    assert run(ROOT, state_dir, "start", REFUSING_PROGRAM) == ["web"]
