"""Real daemons of this release and the last one share tables that have only the required keys."""

import signal
import time
from datetime import datetime

import pytest

from tests.end_to_end.processes import SERFCTL, agents, all_see_exactly, run, until, until_is
from tests.plugins.webhook.receivers import receiver
from tests.releases.sources import ROOT, last_release_in

__all__ = ["agents", "receiver"]

pytestmark = [pytest.mark.daemon, pytest.mark.long]

QUIET = 15.0
"""Seconds in which each candidate hears the settings of the others."""


@pytest.fixture
def prepare(agents, receiver, tmp_path):
    """Return a function that prepares a daemon of the "old" or the "new" release."""
    code = {"old": last_release_in(tmp_path / "old"), "new": ROOT}

    def prepared(name, release, **plugins):
        webhook = {"url": f"http://{receiver.address}/", "format": "alertmanager", "once": True}
        config = {"state_dir": f"{tmp_path}/{name}", "snapshot_path": f"{tmp_path}/{name}.snapshot"}
        config["plugins"] = {"webhook": webhook, **plugins}
        return agents.prepare("serfd", name, config=config, env={"PYTHONPATH": str(code[release])})

    return prepared


def meet(agents, *members):
    for agent in members:
        agents.launch(agent)
    for agent in members[1:]:
        agent.join(members[0])
    all_see_exactly(members, {agent.name: "alive" for agent in members})


def start_in_place_of(stopped, agent):
    agent.launch(stopped.bind, stopped.rpc_addr)
    agent.wait_until_ready()


def reported_dead(receiver):
    """Return a member's name for each of its alerts that fires; equal labels make one alert."""
    alerts = [alert for request in list(receiver.requests) for alert in request.json]
    latest = {frozenset(alert["labels"].items()): alert for alert in alerts}
    return [
        alert["labels"]["member"]
        for alert in latest.values()
        if alert["labels"]["alertname"] == "SerfMemberFailed"
        and datetime.fromisoformat(alert["endsAt"]).timestamp() > time.time()
    ]


@pytest.mark.parametrize("release", ["old", "new"])
def test_nobody_complains_of_settings_and_the_holders_death_raises_an_alert(
    agents, prepare, receiver, tmp_path, release
):
    def candidate(name, of_release):
        runs = tmp_path / f"{name}.runs"
        db = {"gained": f"touch {runs}", "lost": f"rm -f {runs}", "prefer": ["n1"], "settle": "1s"}
        return prepare(name, of_release, owner={"things": {"db": db}})

    def holders():
        return [path.stem for path in tmp_path.glob("*.runs")]

    members = [candidate("n1", release), candidate("n2", "old"), candidate("n3", "new")]
    meet(agents, *members)
    until_is("the holders", holders, ["n1"])
    time.sleep(QUIET)  # no condition: a complaint must stay away
    for agent in members:
        status = run(SERFCTL, "status", "-all", f"-rpc-addr={agent.rpc_addr}")
        assert "no problems" in status.stdout, status.stdout + status.stderr

    members[0].kill()
    (tmp_path / "n1.runs").unlink()
    until_is("the alerts", lambda: reported_dead(receiver), ["n1"])
    until("one successor", lambda: len(holders()) == 1)


def test_an_alert_of_the_last_release_ends_after_its_reporters_upgrade(agents, prepare, receiver):
    reporter, other = prepare("n1", "old"), prepare("n2", "old")
    meet(agents, reporter, other)
    other.kill()
    until_is("the alerts", lambda: reported_dead(receiver), ["n2"])

    reporter.signal(signal.SIGTERM)
    reporter.exit_code()
    posts = len(receiver.requests)
    start_in_place_of(reporter, prepare("n1", "new"))
    until("the new release posts", lambda: len(receiver.requests) > posts, limit=90)
    assert reported_dead(receiver) == ["n2"]
    start_in_place_of(other, prepare("n2", "new"))
    until_is("the alerts", lambda: reported_dead(receiver), [], limit=90)
