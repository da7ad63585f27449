"""Which containers a return from maintenance waits for: after a deploy, a drain and a reboot."""

import errno
import json

import pytest
from msgspec.structs import replace

from plugins.runner.deploys.stability import Stability
from serfd.features.services.last_provisions import FILE
from serfd.features.services.returns import PROVIDERS_WAIT
from serfd.features.services.withdrawals import UNDRAINED_SHUTDOWN
from serfd.hooks import DrainIncomplete, Withdrawal
from tests.plugins.containers.mock_engine import SOCKET

WEB = {"serfd.service": "web"}
DRAINED_SHUTDOWN = Withdrawal(author="shutdown")


def crash(host, name, labels=WEB):
    if name in host.engine.containers:
        host.engine.start(name)
    else:
        host.engine.run(name, labels)
    host.cluster.run(1)
    host.engine.end(name, 1)
    host.cluster.run(3)


def returns(host, subject, **options):
    results = []
    host.agent.undrain(subject, timeout=5, delay=0, **options).addBoth(results.append)
    host.cluster.run(6)
    return not isinstance(getattr(results[0], "value", None), DrainIncomplete)


@pytest.mark.parametrize("healthy_for", [None, 1])
@pytest.mark.parametrize(
    ("subject", "crashed", "is_back"),
    [("", "web", True), ("", "worker", True), ("web", "web", True), ("worker", "worker", False)],
)
def test_an_operators_return_waits_for_an_ended_one_only_if_it_is_about_no_other(
    host, engine, subject, crashed, is_back, healthy_for
):
    engine.run("web-1", WEB)
    crash(host, "old", {"serfd.service": crashed})
    host.agent.registry.set_maintenance(subject, enable=True)
    assert returns(host, subject, healthy_for=healthy_for) is is_back
    assert host.health() == {"web-1": "passing", "old": "critical" if is_back else "maint"}


@pytest.mark.parametrize("crashes", ["", "new-2", "old"])
def test_a_deploy_waits_only_for_those_that_have_ended_since_it_began(host, engine, crashes):
    failed = Withdrawal(author="deploy", service="web", run="1", step="running")
    host.agent.registry.withdraw(failed)
    crash(host, "old")
    host.agent.registry.withdraw(deploy := replace(failed, run="2"))
    engine.run("new-1", WEB)
    if crashes:
        crash(host, crashes)
    host.cluster.run(1)
    host.agent.registry.withdraw(deploy := replace(deploy, step="checking"))
    assert returns(host, deploy, healthy_for=1) is not bool(crashes)
    assert host.health()["new-1"] == ("maint" if crashes else "passing")


def test_stable_for_passes_over_an_old_crash_but_not_a_new_one(host, engine):
    crash(host, "old")
    host.agent.registry.set_maintenance("web", enable=True)
    stability = Stability(host.agent, "web", lambda: ["n1"], is_strict=True)
    host.agent.registry.set_maintenance("web", enable=False)
    assert stability.faults() == {"n1": "critical"}
    engine.run("new-1", WEB)
    host.cluster.run(1)
    assert stability.faults() == {}
    crash(host, "new-2")
    assert stability.faults() == {"n1": "critical"}


def reboot(host, folder, shutdown=DRAINED_SHUTDOWN):
    """Bring serfd back before the engine answers."""
    host.cluster.run(3)
    host.agent.registry.withdraw(shutdown)
    host.cluster.stop("n1")
    host.engine.crash()
    host.engine.boots += 1
    for file in folder.rglob(FILE):
        stored = json.loads(file.read_text())
        stored["state"]["boot"] = "another"
        file.write_text(json.dumps(stored))
    host.cluster.restart("n1")
    host.cluster.run(5)


def is_in_maintenance(host):
    return host.cluster.member("n1").tags.get("health") == "maint"


@pytest.mark.slow
@pytest.mark.parametrize("own_process", [False, True])
@pytest.mark.parametrize("is_started_late", [False, True])
def test_a_reboots_maintenance_lasts_until_the_container_is_healthy(
    host, engine, tmp_path, is_started_late, own_process
):
    host.cluster.reload(socket=SOCKET, own_process=own_process)
    engine.run("web-1", WEB, health="healthy")
    reboot(host, tmp_path)
    assert is_in_maintenance(host)
    engine.containers["web-1"]["health"] = "starting"
    if is_started_late:
        engine.end("web-1")
    engine.error = 0
    host.cluster.run(5)
    engine.start("web-1")
    host.cluster.run(40)
    assert is_in_maintenance(host)
    engine.change("web-1", "health_status", health="healthy")
    assert (host.health(after=3), is_in_maintenance(host)) == ({"web-1": "passing"}, False)


def test_so_it_does_if_the_service_is_held_back_for_a_missed_deploy(host, engine, tmp_path):
    engine.run("web-1", WEB, health="starting")
    reboot(host, tmp_path)
    host.agent.registry.withdraw(hold := Withdrawal(author="deploy", service="web", step="held"))
    engine.error = 0
    host.cluster.run(5)
    host.agent.registry.release(hold)
    host.cluster.run(1)
    assert is_in_maintenance(host)
    engine.change("web-1", "health_status", health="healthy")
    assert (host.health(after=3), is_in_maintenance(host)) == ({"web-1": "passing"}, False)


@pytest.mark.slow
@pytest.mark.parametrize("containers", ["none", "an old crash", "no engine"])
def test_a_reboots_maintenance_does_not_wait_for_what_will_never_be_healthy(
    host, engine, tmp_path, containers
):
    if containers == "an old crash":
        engine.run("web-1", WEB)
        crash(host, "old")
    reboot(host, tmp_path)
    engine.error = errno.ENOENT if containers == "no engine" else 0
    host.cluster.run(PROVIDERS_WAIT if engine.error else 5)
    assert not is_in_maintenance(host)


@pytest.mark.slow
def test_after_an_undrained_reboot_only_the_container_stays_in_maintenance(host, engine, tmp_path):
    engine.run("web-1", WEB, health="healthy")
    reboot(host, tmp_path, UNDRAINED_SHUTDOWN)
    engine.containers["web-1"]["health"] = "starting"
    engine.end("web-1")
    engine.error = 0
    host.cluster.run(40)
    engine.start("web-1")
    assert (host.health(after=30), is_in_maintenance(host)) == ({"web-1": "maint"}, False)
    engine.change("web-1", "health_status", health="healthy")
    assert host.health(after=3) == {"web-1": "passing"}
