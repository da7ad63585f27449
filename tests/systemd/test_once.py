"""docs/plugins/script.md on real machines: with `once`, one killed host causes one run."""

import pytest

from tests.systemd.machines import PROGRAMS, Machine
from tests.systemd.units import documented

pytestmark = pytest.mark.interop(*PROGRAMS)

JOIN = 'retry_join = ["10.9.0.1", "10.9.0.2"]\nretry_interval = "1s"\n'
SCRIPT, TICKETS = "/usr/local/bin/open-ticket", "/var/lib/serfd/tickets"


def test_one_killed_host_opens_one_ticket(one: Machine, two: Machine, three: Machine) -> None:
    for machine in (one, two, three):
        machine.write(SCRIPT, f"#!/bin/sh\ncut -f1 >> {TICKETS}\n")
        machine.run(f"chmod 755 {SCRIPT}")
        machine.configure(JOIN + documented("plugins/script.md", "toml", "once = true"))
        machine.run("systemctl start serfd")
    for machine in (one, two, three):
        machine.until("[ $(serfctl members -status alive | wc -l) = 3 ]")

    one.cut_power()
    try:
        for machine in (two, three):
            machine.until("journalctl -u serfd | grep 'ticket: member_down.*was handled by'")
        tickets = [machine.run(f"cat {TICKETS} 2>/dev/null || true") for machine in (two, three)]
    finally:
        one.power_on()
    assert "".join(tickets).split() == ["one"]
