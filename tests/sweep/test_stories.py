"""Stories beyond the hundred of `make ci` in which the sweep has found a fault."""

import subprocess
import sys

import pytest

REGRESSIONS = {
    "a restarted node answers before it has fetched the services": 121,
    "a late answer to a join makes new events past ones": 308,
    "a restarted node loses the only peer that it has met again": 450,
    "the only member that knows the last turn leaves": 481,
    "a node trusts the empty state of another that is joining": 759,
    "a reporter seems idle while its daemon is stopping": 1428,
    "a restarted reporter never knew the member that failed": 1543,
    "a join reaches the sender of a new event at the second attempt": 2289,
    "a restarted reporter takes a delayed event for a past one": 4894,
    "two members that have waited for a holder bid at the same moment": 5549,
    "the runner is reloaded while its node is being cut off": 5916,
    "a member returns while nine in ten are dead and not yet known to be": 9145,
    "a webhook is reloaded while it keeps an event for a reporter that is down": 9418,
    "a new member takes a job over while all that know its last turn are away": 9518,
    "a seed restarts and forgets the few survivors, who still list it": 10634,
    "packets are lost between the two survivors of a mass failure": 11083,
}


@pytest.mark.slow
@pytest.mark.parametrize("name", REGRESSIONS)
def test_a_story_that_once_failed_passes(name):
    sweep = [sys.executable, "-m", "tests.sweep", f"--seed={REGRESSIONS[name]}"]
    done = subprocess.run(sweep, capture_output=True, text=True, timeout=300, check=False)
    assert done.stdout.endswith("all checks hold\n"), done.stdout + done.stderr
