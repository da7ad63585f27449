"""Broken and healthy units under `owner`, with a real systemd and a real Alertmanager."""

import json
import re

import pytest

from tests.end_to_end.processes import until
from tests.systemd.machines import PROGRAMS, Machine
from tests.systemd.units import add_units, documented

pytestmark = pytest.mark.interop(*PROGRAMS, "curl", "prometheus-alertmanager")

SERVES = "systemd-notify --ready; exec sleep infinity"
UNITS = {
    "worker": ("Restart=always", "sleep 4"),
    "job": ("Type=oneshot", "true"),
    "late": ("Type=notify\nRestart=always", f"test -e /run/address || exit 1; {SERVES}"),
    "crashing": ("Restart=on-failure", "sleep 5; exit 1"),
    "db": (
        "Type=notify\nRestart=on-failure\nRestartSec=3",
        f"test -e /run/repaired || exit 1; {SERVES}",
    ),
}
ALERTS = """
[plugins.webhook]
url = "http://10.9.0.1:9093/api/v2/alerts"
format = "alertmanager"
once = true
"""
RECEIVERS = "receivers: [{name: mail}, {name: on-call}]\n"


def table(name: str) -> str:
    moves = "" if name == "late" else 'give_up_after = "10s"\n'
    return f'[plugins.owner.things.{name}]\nunit = "{name}.service"\nprefer = ["one"]\n{moves}'


def test_each_unit_that_works_nowhere_is_one_alert_and_the_others_are_none(
    one: Machine, two: Machine
) -> None:
    def alerts(query: str = "") -> list[str]:
        found = json.loads(one.run(f"curl -fsS 'http://10.9.0.1:9093/api/v2/alerts{query}'"))
        labels = (each["labels"] for each in found)
        return sorted(each["subject"] for each in labels if each.get("kind") == "owner")

    one.write("/run/alerts.yml", documented("guides/alerts.md", "yaml", "owner db") + RECEIVERS)
    one.run(
        "systemd-run --unit alerts prometheus-alertmanager --config.file /run/alerts.yml"
        " --storage.path /run/alerts --cluster.listen-address="
    )
    units = {
        f"{name}.service": f"[Service]\nNotifyAccess=all\n{keys}\nExecStart=sh -c '{script}'\n"
        for name, (keys, script) in UNITS.items()
    }
    try:
        for machine, join in ((one, ""), (two, 'start_join = ["10.9.0.1"]\n')):
            add_units(machine, units)
            machine.configure(join + ALERTS + "".join(map(table, UNITS)))
            machine.run("systemctl start serfd")
        one.until("systemctl is-failed late")
        one.run("touch /run/address")
        one.until("systemctl is-active late")

        until("both alerts fire", lambda: len(alerts()) >= 2, limit=180)
        assert "db: taken" in two.log()
        assert alerts() == ["owner crashing", "owner db"]
        assert alerts("?receiver=on-call") == ["owner db"]
        assert not any(f"{name}: taken" in two.log() for name in UNITS.keys() - {"db", "crashing"})

        for machine in one, two:
            machine.run("touch /run/repaired")
        one.until("! serfctl status -all | grep 'owner db'")
    finally:
        one.run("systemctl stop alerts")
        for machine in one, two:
            machine.run("systemctl stop serfd; rm -f /run/address /run/repaired")
            machine.run(f"cd /etc/systemd/system; rm -f {' '.join(units)}")


def test_by_default_a_crashing_unit_moves_and_one_that_was_stopped_stays(
    one: Machine, two: Machine
) -> None:
    works_on_two = "test -e /run/repaired && exec sleep infinity"
    kinds = {
        "restarted": ("Restart=always\nRestartSec=3", f"{works_on_two}; sleep 1; exit 1"),
        "limited": ("Restart=always", f"{works_on_two}; exit 1"),
        "stopped": ("Restart=always", 'trap "exit 143" TERM; sleep infinity & wait'),
    }
    units = {
        f"{name}.service": f"[Service]\n{keys}\nExecStart=sh -c '{script}'\n"
        for name, (keys, script) in kinds.items()
    }
    tables = "".join(
        f'[plugins.owner.things.{name}]\nunit = "{name}.service"\nprefer = ["one"]\n'
        for name in kinds
    )
    try:
        two.run("touch /run/repaired")
        for machine, join in ((one, ""), (two, 'start_join = ["10.9.0.1"]\n')):
            add_units(machine, units)
            machine.configure(join + tables)
            machine.run("systemctl start serfd")
        one.until("systemctl is-active stopped")
        one.run("systemctl stop stopped; systemctl is-failed stopped")
        for name in ("limited", "restarted"):
            until(f"{name} moves", lambda name=name: f"{name}: taken" in two.log(), limit=180)
            two.until(f"systemctl is-active {name}")
        assert "stopped: taken" not in two.log()
    finally:
        for machine in one, two:
            machine.run("systemctl stop serfd; rm -f /run/repaired; systemctl reset-failed")
            machine.run(f"cd /etc/systemd/system; rm -f {' '.join(units)}")


def test_systemds_signals_tell_crashes_from_planned_ends(one: Machine) -> None:
    kinds = {
        "exits": ("Restart=always", "sleep 4; exit 1"),
        "killed": ("Restart=always", "sleep 4; kill -9 $$$$"),
        "announces": (
            "Restart=on-failure\nNotifyAccess=all",
            "sleep 3; systemd-notify STOPPING=1; sleep 1; exit 1",
        ),
        "recycled": ("Restart=on-failure\nRuntimeMaxSec=4", "exec sleep infinity"),
        "planned": (
            "Restart=always\nRestartSec=99\nSuccessExitStatus=3\nExecStop=false",
            "sleep 4; exit 3",
        ),
    }
    units = {
        f"{name}.service": f"[Service]\n{keys}\nExecStart=sh -c '{script}'\n"
        for name, (keys, script) in kinds.items()
    }
    try:
        add_units(one, units)
        one.run("ln -s killed.service /etc/systemd/system/alias.service")
        # polkit is asked about the unit's own name, so a resource must have that name too.
        one.configure("bootstrap = true\n" + "".join(map(table, [*kinds, "alias"])))
        one.run("systemctl start serfd")
        one.until("systemctl is-active exits")
        one.run("systemctl daemon-reload; systemctl daemon-reexec")

        def crashing() -> set[str]:
            return set(re.findall(r"(\w+)\.service keeps crashing", one.log()))

        broken = {"exits", "killed", "announces", "alias"}
        until("the crashes are warnings", lambda: crashing() >= broken, limit=120)
        assert crashing() == broken
    finally:
        one.run("systemctl stop serfd")
        one.run(f"cd /etc/systemd/system; rm -f alias.service {' '.join(units)}")
