"""The feeder's thread, while the signal's handler cannot run."""

from threading import Event
from types import SimpleNamespace

import pytest

from serfd.host.interpreter.feeder import Feeder


@pytest.mark.parametrize(
    ("is_plugin", "seconds", "is_fed"), [(True, 29, True), (True, 31, False), (False, 1, False)]
)
def test_a_long_iteration_is_excused_only_by_a_plugin_within_its_limit(is_plugin, seconds, is_fed):
    looks, fed, has_decided = [], [], Event()

    def activity():
        if looks:
            has_decided.set()
        looks.append(None)
        return None, 0.0

    calls = [(None, SimpleNamespace(time_max=30))] if is_plugin else []
    feeder = Feeder(SimpleNamespace(on_stack=lambda _: calls), lambda: seconds, activity)
    stop = feeder.start(lambda: fed.append(None), 0.001)
    try:
        assert has_decided.wait(30)
    finally:
        stop()
    assert bool(fed) == is_fed
