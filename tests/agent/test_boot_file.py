"""Which starts of serfd find a new boot. systemd is played as version 257 was seen to act."""

import os

import pytest
from twisted.internet.task import Clock

from serfd.agent import boot_file
from serfd.agent.boot_file import BootFile
from tests.threads import threads_on


class Host:
    def __init__(self, folder):
        self.kernel = "kernel"
        self.link = folder / "invocation"
        self.state_dir = folder / "state"
        self._systemctl = folder / "systemctl"

    def invoke_unit(self, invocation_id):
        self.link.unlink(missing_ok=True)
        self.link.symlink_to(invocation_id)

    def set_systemctl(self, code):
        self._systemctl.write_text(f"#!/bin/sh\n{code}\n")
        self._systemctl.chmod(0o755)

    def start_serfd(self):
        clock = Clock()
        started = BootFile(str(self.state_dir), threads_on(clock), clock)
        started.start()
        clock.advance(0)
        return started.boot_id


@pytest.fixture
def host(tmp_path, monkeypatch):
    host = Host(tmp_path)
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr(boot_file, "INVOCATION_LINK", str(host.link))
    monkeypatch.setattr(boot_file.pid_file, "boot_id", lambda: host.kernel)
    return host


def test_each_soft_reboot_changes_the_id_and_no_restart_does(host):
    ids = []
    for invocation_id in "abc":
        host.invoke_unit(invocation_id)
        ids.append(host.start_serfd())
        assert host.start_serfd() == ids[-1]
    assert len(set(ids)) == 3


def test_without_the_link_systemds_count_tells_of_a_soft_reboot(host):
    host.set_systemctl("echo 0")
    assert host.start_serfd() == host.start_serfd() == "kernel"
    host.set_systemctl("echo 1")
    assert host.start_serfd() == host.start_serfd() != "kernel"


def test_a_link_that_comes_or_goes_is_no_soft_reboot(host):
    host.set_systemctl("echo 0")
    host.invoke_unit("a")
    host.start_serfd()
    host.link.unlink()
    assert host.start_serfd() == "kernel"
    host.invoke_unit("a")
    assert host.start_serfd() == "kernel"


def test_an_upgrade_keeps_the_kernels_id_even_on_a_host_that_has_had_soft_reboots(host):
    host.set_systemctl("echo 3")
    assert host.start_serfd() == host.start_serfd() == "kernel"


def test_a_reboot_changes_the_id_even_if_the_count_is_the_same(host):
    host.set_systemctl("echo 0")
    host.start_serfd()
    host.kernel = "next kernel"
    assert host.start_serfd() == "next kernel"


@pytest.mark.parametrize(
    "silence",
    ["echo 'Failed to connect to bus' >&2; exit 1", "echo", "exec /bin/sleep 600"],
    ids=["no bus", "no such property", "no answer"],
)
def test_a_start_at_which_systemd_does_not_tell_keeps_the_id(host, silence, monkeypatch):
    host.invoke_unit("a")
    host.start_serfd()
    host.invoke_unit("b")
    before = host.start_serfd()
    host.link.unlink()
    host.set_systemctl(silence)
    monkeypatch.setattr(boot_file, "_ANSWER_WITHIN", 0.1)
    assert host.start_serfd() == before
    host.invoke_unit("b")
    assert host.start_serfd() == before


def test_a_disk_that_has_lost_the_write_brings_no_second_reboot(host):
    host.invoke_unit("a")
    host.start_serfd()
    host.invoke_unit("b")
    unwritten = BootFile(str(host.state_dir), threads_on(Clock()), Clock())
    assert host.start_serfd() == unwritten.boot_id != "kernel"


def test_a_host_without_systemd_has_the_kernels_id_and_no_file(host):
    assert host.start_serfd() == "kernel"
    assert not os.path.exists(host.state_dir)


def test_a_hidden_boot_stays_hidden(host):
    host.kernel = ""
    for invocation_id in "ab":
        host.invoke_unit(invocation_id)
        assert host.start_serfd() == ""
