"""With the standard unit and no setting, a deploy that a host misses runs once, or is listed."""

import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.programs import unavailable
from tests.systemd.conftest import installation
from tests.systemd.machines import PROGRAMS, Machine, booted

pytestmark = pytest.mark.interop(*PROGRAMS)

LOG = "/var/lib/serfd/deploys.log"
SETTINGS = f"""
retry_join = ["10.9.0.1"]
event_handlers = ["user:deploy=cat >> {LOG}"]
"""
BOTH_ARE_ALIVE = "[ $(serfctl members -status alive | wc -l) = 2 ]"


@pytest.fixture
def hosts(can_boot: None, tmp_path: Path) -> Iterator[list[Machine]]:
    files, start = installation()
    with booted(tmp_path, files, count=2) as machines:
        for machine in machines:
            machine.run(start)
            machine.configure(SETTINGS)
            machine.run("systemctl restart serfd")
        for machine in machines:
            machine.until(BOTH_ARE_ALIVE)
        yield machines


def deploy(sender: Machine, version: str) -> None:
    sender.run(f"serfctl event deploy {version}")
    sender.until(f"grep {version} {LOG}")


def test_a_deploy_runs_once_after_a_restart_and_is_listed_after_a_reboot(
    hosts: list[Machine],
) -> None:
    sender, host = hosts

    def deploys_up_to(version: str) -> list[str]:
        for machine in hosts:
            machine.until(BOTH_ARE_ALIVE)
        deploy(sender, version)
        host.until(f"grep {version} {LOG}")
        return host.run(f"cat {LOG}").split()

    assert deploys_up_to("v1") == ["v1"]
    host.run("systemctl stop serfd")
    deploy(sender, "v2")
    host.run("systemctl start serfd")
    host.until(f"grep v2 {LOG}")
    host.run("systemctl restart serfd")
    assert deploys_up_to("v3") == ["v1", "v2", "v3"]

    host.shut_down()
    deploy(sender, "v4")
    host.power_on()
    host.until("serfctl deliveries script | grep 'failed.*deploy v4'")
    assert "serfctl deliveries" in host.run("serfctl status")
    host.run("systemctl restart serfd")
    assert deploys_up_to("v5") == ["v1", "v2", "v3", "v5"]
    host.run("serfctl deliveries -retry all -force script")
    host.until(f"grep v4 {LOG}")


@pytest.fixture
def disk(can_boot: None, tmp_path_factory: pytest.TempPathFactory) -> Iterator[int]:
    """The number of a loop device with an empty ext4."""
    image = tmp_path_factory.mktemp("disk") / "image"
    subprocess.run(["mkfs.ext4", "-q", image, "32M"], check=True, capture_output=True)
    command = ["losetup", "--find", "--show", str(image)]
    attached = subprocess.run(command, check=False, capture_output=True, text=True)
    if attached.returncode:
        unavailable(f"needs a loop device: {attached.stderr}")
    device = attached.stdout.strip()
    yield os.stat(device).st_rdev
    subprocess.run(["losetup", "--detach", device], check=True)


@pytest.mark.interop(*PROGRAMS, "mkfs.ext4", "losetup")
def test_no_deploy_runs_twice_after_the_disk_has_been_read_only(
    disk: int, hosts: list[Machine]
) -> None:
    sender, host = hosts
    log = "/srv/deploys/log"
    host.run(f"mknod /dev/disk0 b {os.major(disk)} {os.minor(disk)}")
    host.run("systemctl stop serfd; install -d -o serfd /srv/deploys")
    host.run("mount /dev/disk0 /var/lib/serfd")
    host.configure(SETTINGS.replace(LOG, log), unit="[Service]\nReadWritePaths=/srv/deploys\n")
    host.run("systemctl start serfd")

    def deploy_on_both(version: str) -> None:
        for machine in hosts:
            machine.until(BOTH_ARE_ALIVE)
        deploy(sender, version)
        host.until(f"grep {version} {log}")

    deploy_on_both("v1")
    host.until("grep '\"is_caught_up\":true' /var/lib/serfd/last-run.json")
    host.run("sync --file-system /var/lib/serfd")
    host.run("mount -o remount,abort /var/lib/serfd")  # as ext4 does after an error
    deploy_on_both("v2")
    host.until("serfctl status | grep 'cannot write'")
    host.run("systemctl stop serfd")
    host.run("umount /var/lib/serfd; mount /dev/disk0 /var/lib/serfd")
    host.run("systemctl start serfd")
    deploy_on_both("v3")
    assert host.run(f"cat {log}").split() == ["v1", "v2", "v3"]
    host.run("serfctl deliveries script | grep 'failed.*deploy v2'")
    host.until("! test -e /run/serfd/last-run.void")


def test_the_files_of_scripts_in_the_runtime_directory_end_with_the_daemon(
    hosts: list[Machine],
) -> None:
    host = hosts[1]
    make_files = "runuser -u serfd -- sh -c 'cd /run/serfd; mkdir a; touch a/b is-leader'"
    host.run(make_files)
    host.run("systemctl stop serfd")
    assert host.run("ls -A /run/serfd; systemctl show -P Result serfd") == "success\n"

    host.run("systemctl start serfd")
    host.run(make_files)
    host.run("systemctl kill --signal=KILL --kill-who=main serfd")
    host.until("[ $(systemctl show -P NRestarts serfd) = 1 ] && systemctl is-active serfd")
    assert host.run("ls -A /run/serfd") == ""

    # Without a directory, `find` would begin in the working directory.
    host.configure(SETTINGS, unit="[Service]\nRuntimeDirectory=\n")
    host.run("touch /var/lib/serfd/kept; systemctl restart serfd; systemctl stop serfd")
    host.run("test -e /var/lib/serfd/kept")
