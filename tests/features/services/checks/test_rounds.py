"""`Rounds` on a virtual clock: reports when the system clock is set, and work that checks share."""

import json
import logging
import ssl
from random import Random

import pytest
from twisted.internet.defer import Deferred
from twisted.internet.task import Clock

from serfd.base.metrics import Metrics
from serfd.config.checks import CheckSettings
from serfd.features.services.checks.plan import CheckPlan
from serfd.features.services.checks.rounds import Rounds
from serfd.features.services.checks.verdict import Health
from tests.certificates import Authority
from tests.threads import threads_on, wait_for

DAY = 86_400


class Machine:
    """What checks need of a daemon, on a machine whose date can be set."""

    logger = logging.getLogger("serfd.services")

    def __init__(self):
        self.reactor, self.random, self.metrics = Clock(), Random(1), Metrics()
        self.booted = 1_800_000_000.0
        self.in_thread = threads_on(self.reactor)
        self.record = lambda kind, text: None
        self.report_problem = lambda problem: lambda: None

    def wall_clock(self):
        return self.booted + self.reactor.seconds()

    def later(self, delay, function, *args):
        return self.reactor.callLater(delay, function, *args).cancel

    def crash(self):
        self.reactor.calls.clear()

    def stop(self, rounds):
        wait_for(self.reactor, rounds.stop())

    def start(self, file=None, **checks):
        rounds = Rounds(self, lambda name: None, rate=256, file=file)
        rounds.run(plans(**checks))
        return rounds


def plans(**checks):
    defaults = {"interval": 10.0, "timeout": 5.0, "failures": 1, "successes": 1}
    return {name: CheckPlan.of(CheckSettings(**each), **defaults) for name, each in checks.items()}


def seconds_until_critical(machine, rounds):
    for seconds in range(200):
        if rounds.verdicts["app"].status is Health.CRITICAL:
            return seconds
        machine.reactor.advance(1)
    return None


TTL = {"ttl": 100.0, "grace": 0.0}


@pytest.mark.parametrize("step", [-DAY, DAY])
@pytest.mark.parametrize("then", ["nothing", "reload", "restart", "crash"])
def test_a_report_lasts_for_its_ttl_however_the_clock_is_set(tmp_path, step, then):
    machine, file = Machine(), tmp_path / "reports.json"
    rounds = machine.start(file, app=TTL)
    rounds.report("app", Health.PASSING, "")
    machine.reactor.advance(40)
    if then == "restart":
        machine.stop(rounds)
    machine.booted += step
    if then == "reload":
        rounds.run(plans(app=TTL | {"failures": 2}))
    elif then != "nothing":
        machine.crash()
        rounds = machine.start(file, app=TTL)
    assert seconds_until_critical(machine, rounds) == 60


@pytest.mark.parametrize(("age", "left"), [(40, 60), (DAY, 0), (-2, 98), (-DAY, 0)])
def test_after_a_reboot_or_an_upgrade_the_date_of_a_report_counts_once(tmp_path, age, left):
    machine, file = Machine(), tmp_path / "reports.json"
    report = {"health": 0, "note": "", "time": machine.wall_clock() - age}
    file.write_text(json.dumps({"version": 1, "state": {"app": report}}))
    machine.start(file, app=TTL)
    machine.crash()
    machine.booted += DAY
    assert seconds_until_critical(machine, machine.start(file, app=TTL)) == left


def test_the_stored_date_of_a_report_follows_a_correction_of_the_clock(tmp_path):
    machine, file = Machine(), tmp_path / "reports.json"
    rounds = machine.start(file, app=TTL)
    rounds.report("app", Health.PASSING, "")
    machine.reactor.advance(40)
    machine.booted -= DAY
    machine.stop(rounds)
    assert json.loads(file.read_text())["state"]["app"]["time"] == machine.wall_clock() - 40


def test_checks_that_share_a_ca_file_validate_each_version_of_it_once(tmp_path, monkeypatch):
    loads, load = [], ssl.SSLContext.load_verify_locations
    monkeypatch.setattr(
        ssl.SSLContext, "load_verify_locations", lambda *a, **k: loads.append(load(*a, **k))
    )
    file = Authority(tmp_path).file
    checks = {f"c{n}": {"http": f"https://db/{n}", "ca_file": str(file)} for n in range(50)}
    plans(**checks)
    assert len(loads) == 1
    file.write_text("no certificate")
    with pytest.raises(ValueError, match="ca_file: cannot use"):
        plans(**checks)


def test_checks_wait_for_the_same_tls_context_and_one_that_failed_is_loaded_again():
    machine, loads = Machine(), []
    machine.in_thread = lambda *_, **__: loads.append(Deferred()) or loads[-1]
    checks = {f"c{n}": {"http": f"https://127.0.0.1/{n}"} for n in range(50)}
    rounds = machine.start(**checks, hasty={"http": "https://127.0.0.1", "timeout": 0.5})
    machine.reactor.pump([0.5] * 4)
    assert rounds.verdicts["hasty"].latest.note == "no answer within 0.5 s"
    assert len(loads) == 1
    loads[0].errback(ValueError("unreadable"))
    assert {rounds.verdicts[name].latest.note for name in checks} == {"unreadable"}
    machine.reactor.pump([0.5] * 22)
    assert len(loads) == 2
