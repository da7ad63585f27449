"""The days of `make ci`, played side by side. They have no `once`, whose order depends on luck.

They have no evening, because the end of an alert would take another minute.
"""

from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.days.day import namespace_refusal, play_day
from tests.programs import require

pytestmark = [pytest.mark.daemon, pytest.mark.long]

SEEDS = {
    4: "a hook fails six times in a row, and must still get the last event",
    21: "a durable script and a hook in the daemon's process live through kills",
    24: "three hosts get retries and skips",
}


@pytest.fixture(scope="module")
def days(request, tmp_path_factory):
    """The folder and the future result of each selected day, by its seed."""
    require("ip")
    require("unshare")
    refusal = namespace_refusal()
    if refusal:
        pytest.skip(refusal)
    tests = [item for item in request.session.items if item.path == request.path]
    with ThreadPoolExecutor(len(tests)) as pool:
        begun = {}
        for test in tests:
            seed = test.callspec.params["seed"]
            folder = tmp_path_factory.mktemp(f"day{seed}-")
            begun[seed] = folder, pool.submit(play_day, seed, folder, has_evening=False)
        yield begun


@pytest.mark.parametrize("seed", SEEDS)
def test_a_day_on_real_daemons_breaks_no_rule_apart_from_the_known_faults(days, seed):
    folder, future = days[seed]
    day = future.result()
    if day.has_failed:
        pytest.fail(f"{day}\n  files: {folder}", pytrace=False)
    print(day)
