"""Plays one day in a network and a process tree of its own, and leaves its files in a folder."""

import os
import pickle
import signal
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

from tests.days.failure_judge import judge_order
from tests.days.failures import expected_failures
from tests.days.handlers.alerts import start_alert_receiver
from tests.days.handlers.receiver import start_receiver
from tests.days.hosts import Hosts, NoAnswer
from tests.days.judge import judge
from tests.days.operator import Operator
from tests.days.plan import draw_plan
from tests.days.record import ALARMS_FILE, RUNS_FILE, Record
from tests.days.reports import collect_reports
from tests.days.rules import Rule, Verdict

ROOT = Path(__file__).parents[2]
RESULT_FILE = "result.pickle"
DAY_SECONDS_MAX = 1200
IN_NAMESPACES = [
    *["unshare", "--net", "--pid", "--fork", "--mount-proc", "--kill-child"],
    # `exit` keeps bash the first process. It reaps the orphans of killed daemons; its end ends all.
    *["bash", "-c", 'ip link set lo up && "$@"; exit', "day"],
]


@dataclass(frozen=True)
class Day:
    seed: int
    story: str
    verdicts: list[Verdict]

    def complaints(self, rule, *, is_known):
        """Return the distinct complaints under a rule: those of known faults, or the others."""
        broken = [
            verdict for verdict in self.verdicts if verdict.rule == rule and not verdict.holds
        ]
        complaints = [verdict.complaint for verdict in broken if verdict.is_known == is_known]
        return list(dict.fromkeys(complaints))

    @property
    def has_failed(self):
        return any(self.complaints(rule, is_known=False) for rule in Rule)

    def __str__(self):
        lines = [f"seed {self.seed}: {self.story}"]
        for label, is_known in [("FAILED", False), ("known", True)]:
            for rule in Rule:
                complaints = self.complaints(rule, is_known=is_known)
                if complaints:
                    lines.append(f"  {label} {rule}: {complaints[0]} (1 of {len(complaints)})")
        return "\n".join(lines)


def namespace_refusal():
    """Return why this process cannot play a day, or "" if it can."""
    done = subprocess.run([*IN_NAMESPACES, "true"], capture_output=True, text=True, timeout=60)
    if done.returncode == 0:
        return ""
    return f"not allowed to create a day's namespaces: {done.stderr.strip()}"


def play_day(seed, folder, *, has_evening=True):
    """Play and judge a day, with its files in an empty folder."""
    argv = [*IN_NAMESPACES, sys.executable, "-m", "tests.days.day", str(seed), folder.absolute()]
    argv += ["evening"] * has_evening
    try:
        subprocess.run(argv, cwd=ROOT, check=True, timeout=DAY_SECONDS_MAX)
    except subprocess.SubprocessError as error:
        verdict = Verdict(Rule.DAEMONS_ANSWER, False, f"the day has no result: {error}")
        return Day(seed, str(draw_plan(seed)), [verdict])
    story, verdicts = pickle.loads((folder / RESULT_FILE).read_bytes())
    return Day(seed, story, verdicts)


def _play_here(seed, *, has_evening):
    RUNS_FILE.touch()
    ALARMS_FILE.touch()
    os.environ["DAY_RECORD"] = str(RUNS_FILE.absolute())
    # In the background of a shell, the daemons would inherit that Ctrl-C is ignored.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    start_receiver()
    start_alert_receiver()

    plan = draw_plan(seed)
    hosts = Hosts(plan)
    record = Record(plan.hosts, plan.tables)
    operator = Operator(hosts, record)
    verdicts = []
    try:
        operator.start(plan.first_members)
        operator.play(plan.agenda)
        verdicts += judge(record, collect_reports(hosts, record, lingers=False))
        if has_evening:
            expected = expected_failures(record)
            operator.play(plan.evening[:1])
            for order in record.orders:
                verdicts += judge_order(record, order, expected)
            operator.play(plan.evening[1:])
            verdicts += judge(record, collect_reports(hosts, record, lingers=True))
    except (NoAnswer, KeyError, subprocess.TimeoutExpired) as error:  # KeyError: an empty reply
        verdicts += [Verdict(Rule.DAEMONS_ANSWER, False, f"the day has ended early: {error!r}")]
    else:
        crashed = hosts.crashed()
        verdicts += [Verdict(Rule.DAEMONS_ANSWER, not crashed, f"daemons have ended: {crashed}")]

    _write_diary(record, verdicts)
    story = " ".join([str(plan), *operator.story])
    Path(RESULT_FILE).write_bytes(pickle.dumps((story, verdicts)))


def _write_diary(record, verdicts):
    entries = [(record.sent_at[event.number], repr(event)) for event in record.events]
    entries += [(step.began, repr(step)) for step in [*record.steps, *record.orders]]
    lines = [f"{at} {entry}\n" for at, entry in sorted(entries)]
    lines += [f"{verdict.rule}: {verdict.complaint}\n" for verdict in verdicts if not verdict.holds]
    Path("diary").write_text("".join(lines))


if __name__ == "__main__":
    os.chdir(sys.argv[2])
    _play_here(int(sys.argv[1]), has_evening="evening" in sys.argv[3:])
