"""The states of a plugin."""

import pytest

from serfd.plugin_host.delivery.plugin_state import DELIVERING, NEXT, RUNNING, SHOWN, PluginState


@pytest.mark.parametrize("state", PluginState)
def test_every_state_is_shown_and_leads_to_stopped(state: PluginState) -> None:
    assert SHOWN[state] in {"loaded", "starting", "running", "failing", "stopping", "stopped"}
    reached = {state}
    while more := {following for each in reached for following in NEXT[each]} - reached:
        reached |= more
    assert PluginState.STOPPED in reached


def test_a_plugin_that_is_to_stop_gets_no_queries_and_then_no_events() -> None:
    assert PluginState.DRAINING in DELIVERING - RUNNING
    for state in (PluginState.DRAINED, PluginState.STOPPING, PluginState.STOPPED):
        assert not NEXT[state] & DELIVERING
