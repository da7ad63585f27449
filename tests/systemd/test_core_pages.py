"""From three bare hosts to a cluster with a handler and a plugin, by the core pages alone."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.systemd.conftest import installation
from tests.systemd.guides import Hosts, follow
from tests.systemd.machines import PROGRAMS, booted

pytestmark = pytest.mark.interop(*PROGRAMS)


@pytest.fixture
def hosts(can_boot: None, tmp_path: Path) -> Iterator[Hosts]:
    files, start = installation()
    with booted(tmp_path, files) as machines:
        named = dict(zip(("host1", "host2", "host3"), machines, strict=True))
        for name, machine in named.items():
            machine.run(f"hostname {name}\n{start}")
        yield named


def test_three_hosts_get_a_cluster_a_plugin_a_handler_and_a_credential(hosts: Hosts) -> None:
    first, second, third = hosts.values()
    follow("start/production.md", hosts, start="start the cluster", end="Copy `cluster.key`")
    for host in second, third:
        host.write("cluster.key", first.run("cat /etc/serfd/cluster.key"))
    follow("start/production.md", hosts, start="Copy `cluster.key`", end="## A secret")

    follow("guides/plugins.md", hosts, start="## Hooks", end="## Try and debug", on=list(hosts))
    follow("guides/plugins.md", hosts, start="## Install it", end="## Settings", on=list(hosts))

    follow("start/systemd.md", hosts, end="After a restart")
    follow("start/systemd.md", hosts, start="## What plugins and scripts may do", on=["host1"])
    first.until("serfctl status -all -strict | grep '3 of 3 members answered'")

    third.cut_power()
    for host in first, second:
        host.until("grep -x 'host3 failed' /var/lib/serfd/journal/journal.txt")
