"""`UnitWatch` with what systemd 252 and 257 show, at one look every 10 s."""

import re

import pytest

from serfd.features.failover.resources.unit_watch import UnitState, UnitWatch

SHOWN = {
    "run": ("active", "running", "success"),
    "start": ("activating", "start", "success"),
    "pause": ("activating", "auto-restart", "exit-code"),
    "timeout": ("activating", "auto-restart", "timeout"),
    "rest": ("activating", "auto-restart", "success"),
    "queued": ("activating", "auto-restart-queued", "signal"),
    "done": ("inactive", "dead", "success"),
    "failed": ("failed", "failed", "exit-code"),
    "stopped": ("failed", "failed", "signal"),
}
"""`ActiveState`, `SubState` and `Result`. In a sequence, `NRestarts` follows the word."""
LEFT_INACTIVE = 5_000_000
MAIN_EXITED = {"": 0, "<": LEFT_INACTIVE - 500, ">": LEFT_INACTIVE + 6_000}
"""A look ends in `<` if systemd scheduled a retry after the main process had exited, and in `>` if
it did not. Without either, no main process has exited. The times are in microseconds."""
LETTERS = {
    UnitState.UP: ".",
    UnitState.STARTING: "s",
    UnitState.RETRYING: "r",
    UnitState.CANNOT_START: "N",
    UnitState.LONG_ATTEMPT: "L",
    UnitState.RESTARTING: "c",
    UnitState.CRASHING: "C",
    UnitState.FAILED: "F",
}
"""Capitals are warnings. A `+` after a letter says that the unit needs another start."""

# Each row has `Restart=` with any `RestartForceExitStatus=`, the end of `systemctl start` with what
# was shown then, the looks, and the states after them.
RECORDED = {
    "a server runs": ("always", "ok", "run0 run0 run0 run0", "...."),
    "oneshot ends": ("no", "ok", "done0 done0", ".."),
    "oneshot is long": ("on-failure", "slow start0", "start0 start0 start0 start0 done0", "ssss."),
    "oneshot fails late": ("no", "slow start0", "start0 failed0 failed0", "sFF"),
    "notify is slow": ("on-failure", "slow start0", "start0 start0 start0 start0 run0", "ssss."),
    "a worker exits with 0": ("always", "ok", "run9 run11 run14 run16 rest18 run21", "......"),
    "it rests for 3 s": ("always", "ok", "run1 rest2 run4 rest5 rest6 run8", "......"),
    "simple crashes once": ("on-failure", "ok", "run0 run1 run1 run1 run1 run1", ".ccc.."),
    "simple exits at once": ("no", "ok", "failed0 failed0", "FF"),
    "simple hits the limit": ("always", "ok", "failed5 failed5", "FF"),
    "simple dies later": ("no", "ok", "run0 run0 failed0", "..F"),
    "simple crashes after 5 s": ("on-failure", "ok", "run1 run3 run5 run7 run9", "cccCC"),
    "that looks like a worker": ("always", "ok", "run1 run3 run5 run7 run9", "....."),
    "notify gets SIGSEGV": ("on-abnormal", "ok", "run0 run1 run1 run2 run3 run3", ".cccCC"),
    "notify fills its disk": ("on-failure", "ok", "run0 pause2 pause5 pause9 pause12", ".cccC"),
    "exec exits at once": ("always", "bad pause0", "pause2 pause6 pause9 pause12", "rrNN"),
    "notify or forking fails": ("on-failure", "bad pause0", "pause2 pause6 pause9", "rrN"),
    "a lock expires": ("on-failure", "bad pause0", "pause2 pause6 pause9 run22 run22", "rrN.."),
    "haproxy lacks its address": ("always", "bad pause1", "failed5< failed5< failed5<", "r+r+N+"),
    "notify is killed each time": ("always", "bad pause1", "stopped5< stopped5<", "r+r+"),
    "a status prevents restarts": ("on-failure", "bad pause0", "failed1> failed1>", "rr"),
    "a retry fails without a crash": ("on-abort", "bad pause0", "failed1>", "r"),
    "a stopped retry exits with 1": ("on-failure", "bad pause0", "failed1>", "r"),
    "a restart stays queued": ("on-failure", "ok", "queued1 queued1 queued1 queued1", "cccC"),
    "a retry stays queued": ("on-failure", "bad pause0", "queued5 queued5 queued5", "rrN"),
    "notify never notifies": ("on-failure", "bad timeout0", "start1 start2 start3 start3", "rrNL"),
}
DERIVED = {
    "crashes end": ("on-failure", "ok", "run1 run2 run3 run4 run4 run4 run4", "cccCCC."),
    "crashes are rare": ("on-failure", "ok", "run1 run1 run1 run1 run2 run2", "ccc.cc"),
    "one long pause": ("on-failure", "ok", "pause0 pause0 pause0 run1 run1 run1", "ccccc."),
    "restarts hang": ("on-failure", "ok", "start1 start1 start1 start1 start2 start2", "ccccCC"),
    "one pause outlasts 30 s": ("always", "ok", "pause0 pause0 pause0 pause0", "cccC"),
    "a rest follows a crash": ("always", "ok", "pause1 rest3 run5 run7 run9", "ccc.."),
    "a slow worker recovers": ("always", "ok", "pause0 rest1 start2 start2 start3", "ccc.."),
    "a worker forces restarts": ("on-failure 3", "ok", "run1 run2 run3 run4 run5", "....."),
    "an operator stops a retry": ("on-failure", "bad pause0", "stopped1 stopped1", "rr"),
    "it exits with 1 at the stop": ("on-failure", "bad pause0", "start1 failed1 failed1", "rrN"),
    "the limit follows a retry": ("on-failure", "bad pause0", "start1 failed5", "rr+"),
    "the limit follows a pause": ("on-failure", "bad pause0", "pause4 failed5", "rr+"),
    "a worker starts late": ("always", "bad pause0", "run2 run4 run6 run8 run10", "....."),
    "it starts late and crashes": ("on-failure", "bad pause0", "run1 run2 failed5", ".cF"),
    "an operator starts it": ("no", "ok", "failed0 start0 run0", "F.."),
    "restarted, it fails": (
        "always",
        "slow start0",
        "failed0> start1 start3 start5 start7",
        "FrrrN",
    ),
    "restarted, it is slow": ("always", "slow start0", "failed0> start0 start0 run0", "Fss."),
    "an old count is shown": ("always", "slow start5", "start5 start5 start5 start5", "ssss"),
    "a backup fails twice": ("on-failure", "slow start0", "start1 start1 start1 failed2", "rrrN"),
    "systemctl is silent": ("no", "ok", "failed0 nothing failed0", "FFF"),
}


def properties(look, restart):
    word, restarts, order = re.fullmatch(r"([a-z]+)(\d*)([<>]?)", look).groups()
    if word == "nothing":
        return {}
    restart, _, forcing = restart.partition(" ")
    return as_shown(
        **dict(zip(("ActiveState", "SubState", "Result"), SHOWN[word], strict=True)),
        NRestarts=restarts,
        Restart=restart,
        RestartForceExitStatus=forcing,
        ExecMainExitTimestampMonotonic=MAIN_EXITED[order],
        InactiveExitTimestampMonotonic=LEFT_INACTIVE,
    )


def as_shown(**values):
    """Return as text those of the values for which `UnitWatch` asks."""
    return {name: str(values[name]) for name in UnitWatch.PROPERTIES.split(",") if name in values}


@pytest.mark.parametrize("name", RECORDED | DERIVED)
def test_each_look_leads_to_one_state(name):
    restart, start, looks, expected = (RECORDED | DERIVED)[name]
    watch, (outcome, _, first) = UnitWatch(), start.partition(" ")
    if outcome == "ok":
        watch.start_succeeded()
    else:
        assert watch.start_failed(0, properties(first, restart), timed_out=outcome == "slow")
    found = ""
    for number, look in enumerate(looks.split(), 1):
        watch.look(10 * number, properties(look, restart))
        found += LETTERS[watch.state] + ("+" if watch.needs_start else "")
    assert found == expected


PAUSES = {
    "ExecStop fails after an exit with 0": ("exit-code", 0, 100, 101, UnitState.UP),
    "RuntimeMaxSec ends the run": ("timeout", 15, 100, 101, UnitState.UP),
    "the program exits with 1": ("exit-code", 1, 100, 101, UnitState.CRASHING),
    "the program is killed": ("signal", 9, 100, 101, UnitState.CRASHING),
    "it exits with 0 at the watchdog's signal": ("watchdog", 0, 100, 101, UnitState.CRASHING),
    "ExecStartPre fails": ("exit-code", 0, 0, 50, UnitState.CRASHING),
    "ExecStartPost fails": ("exit-code", 0, 100, 50, UnitState.CRASHING),
    "the start times out": ("timeout", 15, 100, 50, UnitState.CRASHING),
}
"""`Result`, `ExecMainStatus`, when the main process started, when the unit last became active,
and the state to which a long pause leads."""


@pytest.mark.parametrize("restart", ["always", "on-failure"])
@pytest.mark.parametrize("name", PAUSES)
def test_a_run_that_ends_as_planned_is_no_crash_although_systemd_calls_it_failed(name, restart):
    result, status, started_at, active_at, expected = PAUSES[name]
    watch = UnitWatch()
    shown = properties("pause1", restart) | as_shown(
        Result=result,
        ExecMainStatus=status,
        ExecMainStartTimestampMonotonic=started_at,
        ActiveEnterTimestampMonotonic=active_at,
    )
    for now in range(10, 60, 10):
        watch.look(now, shown)
    assert watch.state is expected


@pytest.mark.parametrize("look", ["failed0", "failed5", "done0", "nothing"])
def test_a_failed_start_that_systemd_does_not_retry_is_left_to_the_holder(look):
    assert not UnitWatch().start_failed(0, properties(look, "no"), timed_out=False)


@pytest.mark.parametrize("timed_out", [False, True])
def test_a_repeated_start_counts_from_the_first_failure_and_a_slow_one_is_the_last(timed_out):
    watch = UnitWatch()
    watch.start_failed(0, properties("pause1", "always"), timed_out=False)
    watch.look(10, properties("failed5", "always"))
    watch.start_failed(40, properties("start5", "always"), timed_out=timed_out)
    watch.look(50, properties("failed10", "always"))
    assert (watch.state, watch.needs_start) == (UnitState.CANNOT_START, not timed_out)
