"""Each line of `set-aside.jsonl` is one event, because scripts read the file."""

import errno
import json
import os

import pytest

from serfd.hooks import hookimpl
from serfd.plugin_host.delivery import set_aside


class Refuser:
    def __init__(self, agent):
        self.agent = agent

    @hookimpl
    def user_event(self):
        raise OSError("400 Bad Request: " + "顧客の項目がありません。 " * 30)


class Site:
    def __init__(self, cluster):
        self.cluster = cluster
        self.path = cluster.load(Refuser, durable=True).agent.state_dir / set_aside.FILE

    def fail(self, *names):
        with self.cluster.errors_allowed():
            for name in names:
                self.cluster.user_event(name)
                self.cluster.run(60)

    def names(self):
        return [json.loads(line)["event"]["name"] for line in self.path.read_text().splitlines()]


@pytest.fixture
def site(serf_cluster):
    return Site(serf_cluster(1))


def test_a_full_disk_leaves_no_part_of_a_line(site, monkeypatch):
    def write_a_part(fd, data):
        del data[: os.write(fd, data[:20])]
        raise OSError(errno.ENOSPC, "No space left on device")

    site.fail("before")
    with monkeypatch.context() as patch:
        patch.setattr(set_aside, "write_all", write_a_part)
        site.fail("during")
    assert "not stored: [Errno 28]" in site.cluster.log
    site.fail("after")
    assert site.names() == ["before", "after"]


@pytest.mark.parametrize("missing", [1, 30])
def test_an_event_gets_its_own_line_after_one_without_an_end(site, missing):
    site.fail("before")
    cut = site.path.read_text()[:-missing]
    site.path.write_text(cut)
    site.fail("after")
    kept, added = site.path.read_text().splitlines()
    assert (kept, json.loads(added)["event"]["name"]) == (cut, "after")


def test_long_errors_leave_room_for_8000_events(site):
    site.fail("long")
    with_error = site.path.read_bytes()
    count = set_aside.WITH_ERRORS_SIZE_MAX // len(with_error) + 1
    site.path.write_bytes(with_error * count)
    site.fail("short")
    without_error = site.path.read_bytes()[len(with_error) * count :]
    site.path.write_bytes(with_error * count + without_error * (7999 - count))
    site.fail("last")
    assert b"400 Bad Request" in with_error
    assert site.names()[7999:] == ["last"]
