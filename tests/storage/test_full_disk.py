"""A full disk is the one cause of the files that cannot be written."""

import errno
import os

import pytest

from serfd.problems import NodeProblem, unwritable
from serfd.storage import state_file
from serfd.storage.full_disk import with_full_disk
from tests.agent.test_causes import status_lines
from tests.agent.test_problem_feed import Part


@pytest.mark.parametrize(
    ("problem", "follows"),
    [
        (unwritable("cannot write a: No space left on device"), True),
        (unwritable("cannot write a: Disk quota exceeded"), True),
        (unwritable("cannot keep the history in a: database or disk is full"), True),
        (unwritable("cannot write a: Permission denied"), False),
        (NodeProblem("job", "backup: No space left on device", "run it"), False),
    ],
)
def test_only_a_file_that_lacks_space_follows_from_the_disk(problem, follows):
    found = [(each.kind, each.due_to) for each in with_full_disk([problem], "n1")]
    assert found == ([("disk", ""), ("file", "disk n1")] if follows else [(problem.kind, "")])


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
