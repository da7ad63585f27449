"""A full disk is the one cause of the files that cannot be written."""

import errno
import os
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest
from msgspec import to_builtins

from serfd.system.storage import state_file
from serfd.system.storage.full_disk import unwritten, with_full_disk, write_failure
from tests.agent.problem_plugins import Part
from tests.agent.status_lines import status_lines


def full_database():
    with closing(sqlite3.connect(":memory:")) as database:
        database.executescript("PRAGMA max_page_count = 1; CREATE TABLE a (b)")


def write_to(path):
    Path(path).write_bytes(b"x")


def reworded():
    try:
        write_to("/dev/full")
    except OSError:
        raise OSError("cannot keep it") from None


@pytest.mark.parametrize(
    ("write", "follows"),
    [
        (lambda: write_to("/dev/full"), True),
        (full_database, True),
        (reworded, True),
        (lambda: write_to("/dev/null/No space left on device"), False),
    ],
)
def test_only_a_file_that_lacks_space_follows_from_the_disk(write, follows):
    with pytest.raises((OSError, sqlite3.Error)) as caught:
        write()
    failure = write_failure(str(caught.value), caught.value)
    sent = to_builtins(with_full_disk([unwritten(failure, failure)], "n1"))
    found = [(each["kind"], each.get("due_to", "")) for each in sent]
    assert found == ([("disk", ""), ("file", "disk n1")] if follows else [("file", "")])


@pytest.mark.slow
def test_a_full_disk_is_one_warning_until_there_is_space(serf_cluster, monkeypatch):
    def fail(path, content):
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    cluster = serf_cluster(1)
    part = cluster.load(Part)
    with monkeypatch.context() as patch, cluster.errors_allowed():
        patch.setattr(state_file, "write_atomically", fail)
        registered = part.agent.registry.register("web", {"check": {"ttl": "1h"}})
        registered.addErrback(lambda _: None)
        part.agent.registry.report("web", "passing", "")
        cluster.run(20)
        assert sum(each.kind == "file" for each in cluster.problems()) > 1
        [heading] = [it for it in status_lines(cluster, part) if it.startswith("Warning:")]
        assert heading.startswith("Warning: n1: a disk is full: cannot write")
    cluster.run(2 * state_file.RETRY)
    assert cluster.problems() == []
