"""With the standard unit and no setting, a deploy that a host misses runs once, or is listed."""

from collections.abc import Iterator
from pathlib import Path

import pytest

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
