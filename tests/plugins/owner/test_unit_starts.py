"""What the plugin `owner` makes of a unit that is still `activating` after `systemctl start`."""

import pytest

pytestmark = pytest.mark.slow

CANNOT_START = ["owner db is held, but its unit db.service cannot start"]
SYSTEMCTL = """#!/bin/sh
cd "${0%/*}"
case $1$2 in
    is-active*) sed -n s/ActiveState=//p properties;;
    show*) cat properties;;
    *start) echo start >> starts; exit 1;;
esac
"""


@pytest.fixture
def set_unit(tmp_path, monkeypatch):
    """Return a function that sets what `systemctl` says of the unit."""
    (tmp_path / "systemctl").write_text(SYSTEMCTL)
    (tmp_path / "systemctl").chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:/usr/bin:/bin")

    def set_properties(state, substate, restarts=0, result="success"):
        (tmp_path / "properties").write_text(
            f"Result={result}\nNRestarts={restarts}\nActiveState={state}\nSubState={substate}\n"
        )

    return set_properties


@pytest.fixture
def pair(serf_cluster, tmp_path):
    """Return a function that lets n1 start the unit. Each holder leaves a file of its name."""

    def start(**settings):
        cluster = serf_cluster(2)
        for name, own in ("n1", {"unit": "db.service"}), ("n2", {"timeout": "60s"}):
            thing = {"gained": ["touch", str(tmp_path / name)], "prefer": ["n1"], "settle": "0s"}
            cluster.load("owner", on=name, things={"db": thing | own | settings})
        cluster.run(1)
        assert (tmp_path / "n1").exists()
        return cluster

    return start


def causes(cluster):
    return [each.cause for each in cluster.problems() if each.kind == "owner"]


def test_a_unit_that_keeps_failing_is_a_warning_until_it_is_up(set_unit, pair, tmp_path):
    set_unit("activating", "auto-restart", result="exit-code")
    cluster = pair()
    cluster.run(25)
    assert causes(cluster) == []
    cluster.run(7)
    assert causes(cluster) == CANNOT_START
    set_unit("active", "running", 9)
    cluster.run(11)
    assert causes(cluster) == []
    assert (tmp_path / "starts").read_text() == "start\n"


LATER_STATES = {
    "pauses between attempts": (lambda _: ("activating", "auto-restart", 1, "exit-code"), True),
    "is always in another attempt": (lambda count: ("activating", "start", count), True),
    "hits the start limit": (lambda _: ("failed", "failed", 5, "exit-code"), True),
    "starts slowly at the third attempt": (lambda _: ("activating", "start", 2), False),
    "has done its work": (lambda _: ("inactive", "dead", 1), False),
    "works and pauses in turn": (lambda count: ("activating", "auto-restart", count), False),
}


@pytest.mark.parametrize(("later", "moves"), LATER_STATES.values(), ids=LATER_STATES)
def test_only_a_unit_that_keeps_failing_is_given_up(set_unit, pair, tmp_path, later, moves):
    set_unit("activating", "auto-restart", result="exit-code")
    cluster = pair(give_up_after="5s")
    for count in range(1, 7):
        set_unit(*later(count))
        cluster.run(10)
    assert (tmp_path / "n2").exists() is moves


def test_a_long_unit_without_restarts_stays_even_if_it_fails_in_the_end(set_unit, pair, tmp_path):
    set_unit("activating", "start")
    cluster = pair(give_up_after="5s")
    cluster.run(60)
    assert causes(cluster) == []
    set_unit("failed", "failed", result="exit-code")
    cluster.run(60)
    assert causes(cluster) == ["owner db is held, but its unit db.service has failed"]
    assert not (tmp_path / "n2").exists()


def test_a_slow_attempt_after_many_failures_is_given_up_only_if_it_fails(set_unit, pair, tmp_path):
    set_unit("activating", "auto-restart", 8, "exit-code")
    cluster = pair(give_up_after="1m")
    cluster.run(35)
    set_unit("activating", "start", 9)
    cluster.run(60)
    assert not (tmp_path / "n2").exists()
    assert causes(cluster) == CANNOT_START
    set_unit("activating", "start", 10)
    cluster.run(11)
    assert (tmp_path / "n2").exists()


@pytest.mark.parametrize(("check", "moves"), [("true", False), ("false", True)])
def test_a_check_decides_whether_a_restarting_unit_moves(set_unit, pair, tmp_path, check, moves):
    """A server of `Type=notify` that never notifies does serve, between systemd's timeouts."""
    set_unit("activating", "start")
    cluster = pair(give_up_after="5s", check=check)
    for count in range(1, 4):
        set_unit("activating", "start", count)
        cluster.run(20)
    assert (tmp_path / "n2").exists() is moves
    assert moves or causes(cluster) == CANNOT_START


TIMES = "ExecMainExitTimestampMonotonic=500\nInactiveExitTimestampMonotonic={}\n"
AFTER_A_GOOD_START = {
    "keeps crashing": (("activating", "auto-restart", 3, "exit-code"), "", True),
    "is given up by systemd": (("failed", "failed", 5, "exit-code"), TIMES.format(501), True),
    "was stopped by hand": (("failed", "failed", 0, "exit-code"), TIMES.format(100), False),
}


@pytest.mark.parametrize("settings", [{}, {"check": ["false"]}], ids=["plain", "check"])
@pytest.mark.parametrize(
    ("state", "times", "moves"), AFTER_A_GOOD_START.values(), ids=AFTER_A_GOOD_START
)
def test_by_default_a_unit_that_keeps_crashing_moves(
    set_unit, pair, tmp_path, state, times, moves, settings
):
    (tmp_path / "systemctl").write_text(SYSTEMCTL.replace("exit 1", "exit 0"))
    set_unit("active", "running")
    cluster = pair(**settings)
    set_unit(*state)
    with (tmp_path / "properties").open("a") as properties:
        properties.write(times)
    cluster.run(55)
    assert not (tmp_path / "n2").exists()
    cluster.run(70)
    assert (tmp_path / "n2").exists() is moves
