"""A member returns to a cluster of Serf and serfd, at its old address or at a new one."""

import signal
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any

import pytest

from tests.end_to_end.processes import (
    LOCAL,
    SERFCTL,
    AgentProcess,
    Agents,
    Kind,
    all_see,
    all_see_exactly,
    all_see_tags,
    run,
    until,
)
from tests.programs import require

pytestmark = pytest.mark.interop

KINDS: tuple[Kind, ...] = ("serf", "serfd")


# The defaults are 30 s, both for attempts to reach a failed member and for push/pulls. The latter
# are how the returned member learns of the others if it refutes its death before such an attempt.
QUICK = {"reconnect_interval": "1s"}
CONFIGS: Mapping[Kind, Mapping[str, Any]] = {
    "serf": QUICK,
    "serfd": {**QUICK, "gossip": {"push_pull_interval": "1s"}},
}


class Circle:
    """A cluster of both kinds, with one member that goes away and returns."""

    def __init__(self, agents: Agents, goes: Kind, others: Sequence[Kind], *options: str) -> None:
        names = [f"{kind}-{number}-in-the-circle-of-{goes}" for number, kind in enumerate(others)]
        kinds: Mapping[str, Kind] = dict(zip(names, others, strict=True))
        self.name = f"{goes}-goes"
        self.all = agents.cluster({**kinds, self.name: goes}, *options, configs=CONFIGS)
        self.goes: AgentProcess = self.all[self.name]
        self.others = [self.all[name] for name in names]

    def wait_until_complete(self) -> None:
        all_see_exactly(self.all.values(), dict.fromkeys(self.all, "alive"))
        for agent in self.all.values():
            assert agent.members()[self.name].address == self.goes.bind

    def move(self) -> None:
        """Restart the member that went away, at another address."""
        self.goes.restart(f"127.0.0.2:{self.goes.port}")


@pytest.fixture
def circles(agents):
    """Starts one cluster for each kind that goes away; a test runs both at the same time."""
    return lambda others, *options: [Circle(agents, goes, others, *options) for goes in KINDS]


def test_a_killed_member_is_seen_as_failed_and_returns_when_it_runs_again(circles):
    both = circles(["serf", "serfd", "serf"])
    for circle in both:
        circle.goes.kill()
    for circle in both:
        all_see(circle.others, **{circle.name: "failed"})
        circle.goes.restart()
    for circle in both:
        # No join command: the others reconnect, and the returned member learns of all of them.
        circle.wait_until_complete()


def test_a_member_that_left_returns_with_a_new_address(circles):
    for circle in circles(["serf", "serfd"]):
        circle.goes.signal(signal.SIGINT)
        all_see(circle.others, **{circle.name: "left"})
        circle.goes.exit_code()
        circle.move()
        circle.goes.join(circle.others[0])
        circle.wait_until_complete()


def test_a_member_that_failed_returns_with_a_new_address(circles):
    both = circles(["serf", "serfd"], LOCAL)
    for circle in both:
        circle.goes.kill()
    for circle in both:
        all_see(circle.others, **{circle.name: "failed"})
        circle.move()
    for circle in both:
        # Serf keeps the old address for 15 s (`GossipToTheDeadTime` in this profile) and until then
        # ignores the new one.
        def is_back(circle: Circle = circle) -> bool:
            circle.goes.join(circle.others[0])
            return all(
                (seen := agent.members()[circle.name]).status == "alive"
                and seen.address == circle.goes.bind
                for agent in circle.others
            )

        until("all see it at its new address", is_back)
        circle.wait_until_complete()


def test_serf_sees_no_tag_in_the_mark_of_a_reboot_and_passes_the_mark_on(agents):
    serf = agents.start("serf", "serf")
    rebooting = agents.start("serfd", "rebooting", "-tag=role=web")
    rebooting.join(serf)
    run(SERFCTL, "maint", "-enable", "-until-restart", f"-rpc-addr={rebooting.rpc_addr}")
    all_see_tags([serf], "rebooting", {"role": "web", "health": "maint"})
    # Meanwhile the two exchange their states, and each time Serf raises the time of the leave.
    config = {"return_timeout": "5s", "gossip": {"push_pull_interval": "1s"}}
    watching = agents.start("serfd", "watching", config=config)
    watching.join(serf)
    all_see([watching], rebooting="alive")
    run(SERFCTL, "leave", f"-rpc-addr={rebooting.rpc_addr}")
    status = partial(run, SERFCTL, "status", "-all", f"-rpc-addr={watching.rpc_addr}")
    until("it is overdue", lambda: "rebooting: not back from a reboot" in status().stdout)
    run(require("serf"), "force-leave", f"-rpc-addr={serf.rpc_addr}", "rebooting")
    until("it is given up", lambda: "Cluster:  no problems" in status().stdout)
