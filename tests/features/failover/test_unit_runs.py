"""`UnitRuns` with the signals that systemd has sent for units with `Restart=always`."""

import pytest

from serfd.features.failover.resources.unit_runs import UnitRuns
from serfd.features.failover.resources.unit_watch import UnitState, UnitWatch

# A word has `ActiveState`, `SubState` and `Result`. It ends in `^` if the unit's last change to
# active is not older than its last change from inactive.
IDLE = "inactive/dead/success^"
RUNS = f"{IDLE} active/running/success^ active/running/success^"


def fails(result):
    return f"failed/failed/{result}^ activating/auto-restart/{result}"


RECORDED = {
    "exit 0": (f"{RUNS} {IDLE} activating/auto-restart/success", False),
    "exit 1": (f"{RUNS} {fails('exit-code')}", True),
    "SIGKILL": (f"{RUNS} {fails('signal')}", True),
    "watchdog": (f"{RUNS} deactivating/stop-watchdog/watchdog^ {fails('watchdog')}", True),
    "ExecStop fails": (f"{RUNS} deactivating/stop/success^ {fails('exit-code')}", False),
    "ExecStop fails before ExecStopPost": (
        f"{RUNS} deactivating/stop/success^ deactivating/stop-post/exit-code^ {fails('exit-code')}",
        False,
    ),
    "RuntimeMaxSec": (f"{RUNS} deactivating/stop-sigterm/timeout^ {fails('timeout')}", False),
    "the start times out": (
        f"{IDLE} activating/start/success deactivating/stop-sigterm/timeout "
        "failed/failed/timeout failed/failed/timeout activating/auto-restart/timeout",
        True,
    ),
    "ExecCondition": (f"{IDLE} activating/condition/success inactive/dead/exec-condition", False),
}
"""The signals of systemd 252, and whether the run has crashed."""


def send(runs, words, invocation=1, job=0, **service):
    for word in words:
        active, sub, result = word.removesuffix("^").split("/")
        runs.properties_changed({"Result": result, **service})
        runs.properties_changed(
            {
                "ActiveState": active,
                "SubState": sub,
                "Job": (job, "/"),
                "InvocationID": bytes([invocation]),
                "InactiveExitTimestampMonotonic": 5,
                "ActiveEnterTimestampMonotonic": 5 if word.endswith("^") else 0,
            }
        )


@pytest.mark.parametrize("name", RECORDED)
def test_the_first_signal_of_an_end_says_whether_the_run_has_crashed(name):
    signals, is_crash = RECORDED[name]
    send(runs := UnitRuns(), signals.split())
    assert (runs.has_crashed, runs.take_crash(), runs.take_crash()) == (is_crash, is_crash, False)


@pytest.mark.parametrize("name", RECORDED)
def test_a_late_subscriber_judges_a_run_rightly_or_leaves_it_to_the_fallback(name):
    signals, is_crash = RECORDED[name]
    words = signals.split()
    for missed in range(1, len(words)):
        send(runs := UnitRuns(), words[missed:])
        if words[missed].startswith(("active", "activating/start", "deactivating/stop/success")):
            assert runs.has_crashed is is_crash
        assert runs.has_crashed in (None, is_crash)
        assert runs.can_judge({"InvocationID": "01"}) is (runs.has_crashed is not None)


@pytest.mark.parametrize(
    ("job", "end", "is_crash"),
    [
        pytest.param(0, fails("exit-code"), True, id="STOPPING=1, exit 1"),
        pytest.param(
            0, f"deactivating/stop-post/success^ {fails('exit-code')}", False, id="exit 0"
        ),
        pytest.param(7, "failed/failed/exit-code^", False, id="systemctl stop, exit 143"),
    ],
)
def test_a_program_that_announces_its_own_stop_is_judged_by_its_exit(job, end, is_crash):
    send(runs := UnitRuns(), RUNS.split(), MainPID=348)
    send(runs, ["deactivating/stop-sigterm/success^"], job=job, MainPID=348)
    send(runs, end.split(), job=job, MainPID=0)
    assert runs.has_crashed is is_crash


def test_a_restart_that_fails_before_it_has_a_process_is_a_crash():
    send(runs := UnitRuns(), RECORDED["exit 0"][0].split())
    send(runs, ["inactive/dead/resources", "failed/failed/resources"], invocation=2)
    assert runs.has_crashed


def test_a_run_whose_main_process_systemd_does_not_know_is_left_to_the_fallback():
    send(runs := UnitRuns(), RECORDED["ExecStop fails"][0].split(), ExecMainPID=0)
    assert not runs.can_judge({"InvocationID": "01"})


def state_after(ends, restart, shown_id=None):
    """Return a unit's state when each look finds it running again after one of these ends."""
    watch, runs = UnitWatch(), UnitRuns()
    for number, name in enumerate(ends, 1):
        send(runs, RECORDED[name][0].split(), number)
        send(runs, RUNS.split(), number + 1)
        shown = {"ActiveState": "active", "NRestarts": str(number), "Restart": restart}
        watch.look(10 * number, shown | {"InvocationID": shown_id or f"{number + 1:02x}"}, runs)
    return watch.state


def test_crashes_between_looks_are_a_warning_until_runs_end_well():
    assert state_after(["exit 1"] * 4, "always") is UnitState.CRASHING
    assert state_after(["exit 1"] * 4 + ["exit 0"] * 3, "always") is UnitState.UP


def test_planned_ends_are_no_crashes_although_only_failures_restart_the_unit():
    assert state_after(["RuntimeMaxSec"] * 4, "on-failure") is UnitState.UP


def test_signals_do_not_count_if_systemctl_shows_the_unit_of_another_systemd():
    assert state_after(["exit 1"] * 4, "always", shown_id="ff") is UnitState.UP
