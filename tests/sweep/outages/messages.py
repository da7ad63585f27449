"""Count the messages that a chat gets for one fault, or for one piece of planned work.

    .venv/bin/python -m tests.sweep.outages.messages [--seeds A-B|COUNT] [--show]

Nine in ten faults must give one message and one end, none more than three, and planned work none.
"""

import argparse
import gc
import logging
import sys
from collections import Counter
from dataclasses import replace
from random import Random

from serfd.sim.__main__ import parse_seeds
from tests.sweep.outages.plan import RETURN_TIMEOUT, OutagePlan
from tests.sweep.outages.run import OutageRun
from tests.sweep.plan import Action

LASTS = 200.0
"""Seconds for which a fault lasts: long enough for every lesser problem to become due."""
MESSAGES_MAX = 3


def plan_of(seed):
    """Return a seed's site with one step, and whether that is planned work.

    The seeds take the steps in turn, so that any thirteen in a row have each once.
    """
    site, rng = OutagePlan.drawn(seed), Random(f"{seed} messages")
    host, app, engine = map(rng.choice, (site.names, site.apps, sorted(site.engines)))
    faults = [
        ("crash", LASTS, host),
        ("cut_off", LASTS, host),
        ("reboot", RETURN_TIMEOUT + LASTS, host, rng.random() < 0.5),
        ("fail_check", LASTS, app, "app"),
        ("fail_check", LASTS, host, "disk"),
        (rng.choice(("crash_container", "loop_container")), LASTS, engine),
        ("fail_starts", LASTS),
        ("fail_job", LASTS),
        ("deploy", 20.0, app),
        ("fail_database", LASTS),
    ]
    planned = [
        ("reboot", RETURN_TIMEOUT * 0.8, host, rng.random() < 0.5),
        ("restart_daemon", rng.uniform(0.2, 3), host),
        ("deploy", 0.0),
    ]
    method, *arguments = step = [*faults, *planned][seed % (len(faults) + len(planned))]
    arguments += ["start"] if method == "crash_container" else []
    # An hourly job is missed in few faults, and then that is a second incident.
    every = 30.0 if method == "fail_job" else 3600.0
    steps = [Action(1.0, method, tuple(arguments))]
    if method == "fail_database":
        site = replace(site, apps=site.names)
    # The chat must not depend on the host that fails.
    site = replace(site, events=[], pool="")
    plan = replace(site, chat="slack", reporters=site.names, backup_every=every, steps=steps)
    return plan, step in planned


def count(messages):
    """Return how many messages tell of something new, and how many only of ends."""
    ends = sum(all(line.startswith("Ended") for line in it.splitlines()) for it in messages)
    return len(messages) - ends, ends


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seeds", type=parse_seeds, default=range(1, 40), metavar="A-B|COUNT")
    parser.add_argument("--show", action="store_true", help="print the messages")
    options = parser.parse_args()
    logging.getLogger("serfd").setLevel(logging.ERROR)
    sys.unraisablehook = lambda _: None  # the coroutines of killed daemons complain
    gc.disable()
    gc.freeze()
    faults, planned = Counter(), Counter()
    for seed in options.seeds:
        gc.collect(1)
        plan, is_planned = plan_of(seed)
        messages = OutageRun(plan).fleet.chat.messages
        (planned if is_planned else faults)[found := count(messages)] += 1
        if options.show or found != ((0, 0) if is_planned else (1, 1)):
            print(f"seed {seed}: {plan.steps[0].method}{plan.steps[0].arguments}")
            print(
                "".join(f"  > {it}\n".replace("\n", "\n    ", it.count("\n")) for it in messages),
                flush=True,
            )
    for what, counts in ("faults", faults), ("planned work", planned):
        for (new, ends), runs in sorted(counts.items()):
            print(f"{what}: {new} messages and {ends} ends in {runs} of {counts.total()} runs")
    is_few = faults[1, 1] >= 0.9 * faults.total() and all(
        0 < it <= MESSAGES_MAX for it, _ in faults
    )
    return not (is_few and set(planned) <= {(0, 0)})


if __name__ == "__main__":
    sys.exit(main())
