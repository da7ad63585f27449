"""A unit and its address stay available while all three candidates are restarted and upgraded."""

from itertools import pairwise

import pytest

from tests.systemd.machines import PROGRAMS, Machine
from tests.systemd.units import add_units

pytestmark = pytest.mark.interop(*PROGRAMS, "busybox")

LEASE = 10
"""Seconds. A handover takes far less even on a loaded machine, and a failover takes longer."""
SETTINGS = f"""
retry_join = ["10.9.0.1", "10.9.0.2", "10.9.0.3"]
retry_interval = "1s"
state_dir = "/var/lib/serfd"
snapshot_path = "/var/lib/serfd/snapshot"

[plugins.owner.things.web]
unit = "web.service"
quorum = "majority of 3"
prefer = ["one", "two", "three"]
sticky = true
lease = "{LEASE}s"

[plugins.vip.addresses."10.9.0.100/24"]
interface = "eth0"
follows = "web"
gained = ["logger", "-t", "group", "--", "+address"]
lost = ["logger", "-t", "group", "--", "-address"]
"""
UNITS = {
    "web.service": """
[Service]
ExecStartPre=logger -t group -- +web
ExecStart=busybox httpd -f -h /etc -p 8080
ExecStopPost=logger -t group -- -web
""",
    "load.service": "[Service]\nExecStart=/opt/serfd/bin/python -u /srv/load.py\n",
}
LOAD = """\
import socket, time

while True:
    try:
        with socket.create_connection(("10.9.0.100", 8080), timeout=0.5) as connection:
            connection.sendall(b"GET /hostname HTTP/1.0\\r\\n\\r\\n")
            print(time.monotonic(), connection.makefile().read().split()[-1])
    except (OSError, IndexError):
        pass
    time.sleep(0.05)
"""
UPGRADE = (
    "/opt/serfd/bin/pip install --quiet --no-deps --no-index --no-compile --force-reinstall"
    " /srv/serfd-999.0-*.whl; systemctl restart serfd"
)


def logged(machine: Machine, selection: str) -> list[tuple[float, str]]:
    """Return the time and the last word of each line of this boot's journal."""
    text = machine.run(f"journalctl --sync; journalctl -qb --output short-unix {selection}")
    return [(float(line.split()[0]), line.split()[-1]) for line in text.splitlines()]


def test_a_group_is_handed_over_whenever_its_holder_is_restarted_or_upgraded(
    one: Machine, two: Machine, three: Machine
) -> None:
    machines = [one, two, three]
    for machine in machines:
        add_units(machine, UNITS)
        machine.write("/srv/load.py", LOAD)
        machine.configure(SETTINGS)
        machine.run("systemctl start serfd")

    def served_by(pattern: str) -> None:
        """Wait until the client gets a new answer from a machine whose name matches."""
        since = len(logged(three, "_SYSTEMD_UNIT=load.service"))
        answers = "journalctl -qb --output cat _SYSTEMD_UNIT=load.service"
        three.until(f"{answers} | tail -n +{since + 1} | grep -qE '{pattern}'")

    three.until("serfctl owner -move web -to one")
    three.run("systemctl start load")
    served_by("one")
    try:
        # Each machine is the holder when it is restarted; `three` is a standby at its upgrade.
        # The order alone does not ensure that: a candidate that is a quarter of a second late
        # loses its turn, and a sticky resource does not move back.
        for change in "systemctl restart serfd", UPGRADE:
            for machine in machines:
                holder = one if change == UPGRADE and machine is three else machine
                three.until(f"serfctl owner -move web -to {holder.name}")
                served_by(holder.name)
                machine.run(change)
                machine.until("test $(serfctl members -status alive | wc -l) = 3")
                served_by("one|two|three")  # without the help of the next move
        served_by("one")
    finally:
        three.run("systemctl stop load")
        for machine in machines:  # pytest shows this after a failure
            print(machine.run("journalctl -qb --unit serfd --output short-precise"))

    answered_at = [at for at, _ in logged(three, "_SYSTEMD_UNIT=load.service")]
    assert max(b - a for a, b in pairwise(answered_at)) < LEASE / 2
    assert all("serfd 999.0 running!" in machine.log() for machine in machines)
    steps = sorted(
        (at, step, machine.name) for machine in machines for at, step in logged(machine, "-t group")
    )
    running: list[tuple[str, str]] = []
    for _, step, name in steps:
        if step.startswith("+"):
            running.append((step[1:], name))
            assert running == [("web", name), ("address", name)][: len(running)], steps
        elif (step[1:], name) in running:  # `lost` also runs at each start of serfd
            assert running.pop() == (step[1:], name), steps
    assert sum(step == "+web" for _, step, _ in steps) >= 7
    for machine in machines:
        machine.run("systemctl stop serfd")
