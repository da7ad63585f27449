"""What a reload says that it has done."""

import pytest

from serfd.base.problems import PluginChange
from tests.plugin_host.hosting import start, stats, turns

pytestmark = pytest.mark.usefixtures("both_modes")

START = "class Settings(Struct): level: int = 0\n@hookimpl\ndef start(): ...\n"


def test_each_plugin_is_named_with_its_change_hooks_and_warnings(host, plugins, clock):
    for name in ("same", "edited", "set", "gone", "new"):
        plugins.write_module(name, START)
    plugins.write_module("tuned", f"{START}@hookimpl\ndef reload(): ...")
    start(host, plugins, "same", "edited", "set", "tuned", "gone")
    plugins.write_module("edited", f"{START}def member_failed(members): ...")
    tables = {"set": {"level": 1}, "tuned": {"level": 1}}
    host.reload(plugins.load("same", "edited", "new", held=host.kept(), tables=tables))
    turns(clock)
    warning = "function member_failed has the name of a hook but no @hookimpl; it is never called"
    assert host.last_reload == [
        PluginChange("same", "unchanged", ["start"]),
        PluginChange("edited", "replaced", ["start"], [warning]),
        PluginChange("new", "loaded", ["start"]),
        PluginChange("set", "replaced", ["start"]),
        PluginChange("tuned", "reconfigured", ["start", "reload"]),
        PluginChange("gone", "removed"),
    ]
    assert stats(host, "tuned").hooks == ("start", "reload")


def test_a_failed_stop_is_reported_by_the_reload_that_has_called_it(host, plugins, clock):
    fails = "@hookimpl\ndef stop(): raise OSError('the lock is still held')\n"
    for name in ("mended", "gone"):
        plugins.write_module(name, fails)
    plugins.write_module("sound", "@hookimpl\ndef stop(): ...\n")
    start(host, plugins, "mended", "gone", "sound")
    plugins.write_module("mended", START)
    host.reload(plugins.load("mended", held=host.kept()))
    turns(clock)
    why = "stop: OSError: the lock is still held"
    assert host.failed_stops == {"mended": why, "gone": why}
    host.reload(plugins.load(held=host.kept()))
    turns(clock)
    assert host.failed_stops == {}
