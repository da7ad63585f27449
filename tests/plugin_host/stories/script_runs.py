"""The judges of what serfd says about scripts. Each gets a `ScriptFleet` after its story."""

import re

from tests.plugin_host.stories.script_fleet import LOOK_INTERVAL, SCRIPTS, WAIT_TIMEOUT

INVARIANT = "deliveries, event -wait and status agree with what the scripts have done"
LAG = 0.1
"""Seconds in which a daemon learns of a program's end."""
MINUTE = 61


def unlisted_scripts(fleet):
    """A running script has a `running` row, and a row with a `pid` has a running script."""
    for look in fleet.looks:
        listed = {row["pid"]: row for row in look.rows if "pid" in row}
        for program in _programs_on(fleet, look.life.member):
            row = listed.pop(program.pid, None)
            if row and program.ended < look.at - LAG:
                yield f"at {look.at:.2f}, {program} is listed after its end"
            if not program.runs_at(look.at) or not _can_be_known(program, look):
                continue
            if row is None or row["state"] != "running":
                yield f"at {look.at:.2f}, {program} is not listed as running"
            elif abs(row["script_age"] - (look.at - program.began)) > 1.01:
                yield f"at {look.at:.2f}, {program} has the age {row['script_age']}"
            elif row["payload"] != str(program.event.number) and program.life is look.life:
                yield f"at {look.at:.2f}, {program} is listed for another event"
        if listed:
            yield f"at {look.at:.2f}, {look.life} lists a process that is not its own"


def wrong_answers(fleet):
    """`-wait` gives 0 only if all runs have succeeded, and 1 only when none runs."""
    for wait in fleet.record.waits_of_clients:
        runs = [run for run in fleet.programs if run.event is wait.event and run.began < wait.ended]
        for run in runs:
            if _is_replay_to_new_section(fleet, run, wait):
                continue
            if wait.result == "succeeded" and not _has_succeeded(fleet, run, wait.ended):
                yield f"0 at {wait.ended:.2f}, although {run} has not succeeded"
            is_early = wait.result == "failed" and wait.ended < wait.began + WAIT_TIMEOUT - 1
            is_running = run.runs_at(wait.ended - LAG) and run.runs_at(wait.ended)
            if is_early and is_running and _could_tell(fleet, run, wait.ended):
                yield f"1 at {wait.ended:.2f}, although {run} still runs"


def foreign_output(fleet):
    """A row has only its own event's output."""
    for look in fleet.looks:
        for row in look.rows:
            if set(re.findall(r"output-(\d+)", row["error"])) - {row["payload"]}:
                yield f"at {look.at:.2f}, {look.life} lists {row}"


def missing_notes(fleet):
    """An event that has waited a minute behind a script has a note."""
    for look in fleet.looks:
        if not look.has_section or not fleet.waits or "kept an event waiting" in look.notes:
            continue
        programs = _programs_on(fleet, look.life.member)
        begun = {program.event for program in programs if program.began <= look.at}
        for program in (program for program in programs if program.runs_at(look.at - LAG)):
            for row in look.rows:
                event = fleet.record.events[int(row["payload"])] if row["payload"] else None
                since = look.life.accepted.get(event, look.life.began)
                is_behind = row["state"] in ("waiting", "running") and event and event not in begun
                is_long = max(since, _added_at(fleet, look)) < look.at - MINUTE
                if is_behind and is_long and program.runs_at(look.at):
                    yield f"at {look.at:.2f}, {event} waits behind {program} without a note"


def needless_notes(fleet):
    """If nothing runs or has failed, there is no note or warning.

    With `once`, a member also waits for the others' scripts, and lists what has failed there.
    """
    for look in fleet.looks:
        relevant = fleet.programs if fleet.setup.once else _programs_on(fleet, look.life.member)
        programs = [run for run in relevant if run.began < look.at + 1]
        if "kept an event waiting" in look.notes and all(
            run.ended < look.at - 1 for run in programs
        ):
            yield f"at {look.at:.2f}, {look.life} has a note although nothing runs"
        failed = (
            it for it in programs if _has_failed(fleet, it) or _has_no_sequel(fleet, it, look)
        )
        if _tells_of_failure(look) and not any(failed):
            yield f"at {look.at:.2f}, {look.life} tells of a failure although there is none"


def hidden_failures(fleet):
    """A failure stays visible until a real run makes up for it, or an operator skips it."""
    if fleet.setup.once:  # other members make up for it
        return
    for look in fleet.looks:
        programs = _programs_on(fleet, look.life.member)
        states = {(row["payload"], row["state"]) for row in look.rows}
        for run in programs:
            if not look.has_section or not _must_be_remembered(fleet, run, look):
                continue
            good = [other for other in programs if other.has_worked and other.ended <= look.at]
            good = [other for other in good if other.script == run.script]
            if any(other.began > run.began for other in good):
                continue
            # A replay can bring an event after a newer one has succeeded. Nobody should retry it.
            is_owed = all(other.event.ltime <= run.event.ltime for other in good)
            own = {state for payload, state in states if payload == str(run.event.number)}
            if not own & {"failed", "running", "waiting"}:
                yield f"at {look.at:.2f}, the failure of {run} is not listed"
            elif own == {"failed"} and is_owed and "failed event" not in look.warnings:
                yield f"at {look.at:.2f}, the failure of {run} has no warning"


JUDGES = (
    unlisted_scripts,
    wrong_answers,
    foreign_output,
    missing_notes,
    needless_notes,
    hidden_failures,
)


def _tells_of_failure(look):
    return "failed event" in look.notes + look.warnings


def _programs_on(fleet, member):
    return [program for program in fleet.programs if program.life.member == member]


def _added_at(fleet, look):
    """Return since when the daemon has had the section; a stored event waits from then on."""
    without = (
        other.at for other in fleet.looks if other.life is look.life and not other.has_section
    )
    return max((at + LOOK_INTERVAL for at in without if at < look.at), default=0)


def _can_be_known(program, look):
    """Of an earlier daemon's scripts, a section knows only the one in its pid file."""
    return program.life is look.life or bool(program.pid_file and look.has_section)


def _could_tell(fleet, program, moment):
    """Whether the member had a daemon that knew of the program, in time for the last round."""
    looks = [look for look in fleet.looks if look.life.member == program.life.member]
    recent = [look for look in looks if moment - 6 < look.at < moment]
    is_up = len(recent) >= 3 and recent[0].life.stopping_at > moment < recent[0].life.ended
    return is_up and all(_can_be_known(program, look) for look in recent)


def _is_replay_to_new_section(fleet, run, wait):
    """Whether the member rightly said that it had no handler, and a later daemon got a replay."""
    looks = (look for look in fleet.looks if look.life.member == run.life.member)
    around = [look.has_section for look in looks if abs(look.at - wait.began) <= LOOK_INTERVAL]
    return around == [False, False] and run.life.began > wait.began


def _has_succeeded(fleet, run, moment):
    return any(
        other.has_worked and other.ended <= moment
        for other in fleet.programs
        if (other.event, other.script) == (run.event, run.script)
        if fleet.setup.once or other.life.member == run.life.member
    )


def _has_failed(fleet, run):
    """A run also fails its event if that event's scripts together outlast `hook_timeout`."""
    alike = (other for other in _programs_on(fleet, run.life.member) if other.event is run.event)
    seconds = run.ended - min(other.began for other in alike)
    return not run.has_worked or seconds >= fleet.setup.hook_timeout


def _has_no_sequel(fleet, run, look):
    """Whether a member has lost its handlers during an event's first script, so the rest fails."""
    removals = (at for member, at in fleet.removals if member == run.life.member)
    is_cut_short = any(run.began <= at <= min(run.ended, look.at) for at in removals)
    has_gone_on = any(
        (it.event, it.life, it.script) == (run.event, run.life, SCRIPTS[1])
        and run.ended <= it.began <= run.ended + LAG
        for it in fleet.programs
    )
    return run.script == SCRIPTS[0] and is_cut_short and not has_gone_on


def _must_be_remembered(fleet, run, look):
    """Whether the run has failed while its daemon could see that, and nobody has skipped it."""
    skips = (skip for skip in fleet.record.skips if skip.life.member == run.life.member)
    if run.has_worked or any(skip.event is run.event and skip.asked <= look.at for skip in skips):
        return False
    if run.ended + LAG > min(look.at, run.life.stopping_at, run.life.ended):
        return False
    is_stored = fleet.waits and (fleet.setup.durable or fleet.setup.event_retries)
    return run.life is look.life or bool(is_stored)
