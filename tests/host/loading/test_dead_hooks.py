"""Warnings about functions that look like hooks, but that serfd never calls."""

import pytest

pytestmark = pytest.mark.usefixtures("both_modes")

START = "@hookimpl\ndef start(): ...\n"
METHOD = "    @hookimpl\n    def stop(self): ...\n"
TWICE = "{} is defined twice, in lines {} and {}; the first one is never called"
UNUSED = (
    "class Pager is neither the class Plugin nor a base of it; its hooks are never called: stop"
)


@pytest.mark.parametrize(
    ("source", "warnings"),
    [
        (START * 2, [TWICE.format("start", 6, 8)]),
        (f"{START}@hookimpl(tryfirst=True)\nasync def start(): ...", [TWICE.format("start", 6, 8)]),
        (f"class Plugin:\n{METHOD * 2}", [TWICE.format("stop", 7, 9)]),
        (f"{START}class Pager:\n{METHOD}", [UNUSED]),
        (f"class Plugin: ...\nclass Pager:\n{METHOD}", [UNUSED]),
        (f"class Plugin: ...\nclass Pager(Plugin):\n{METHOD}", [UNUSED]),
        (f"class Pager:\n{METHOD}class Plugin(Pager):\n{METHOD}", []),
        (f"class Pager:\n{METHOD}Plugin = Pager  # class Plugin", []),
        (f"{START}def note(): ...\ndef note(): ...", []),
        (f"class Plugin:\n  if Agent:\n{METHOD}  else:\n{METHOD}", []),
    ],
)
def test_a_hook_that_is_defined_twice_or_in_an_unused_class(plugins, source, warnings, caplog):
    plugins.write_module("a", source)
    assert plugins.load("a")[0].warnings == warnings
    assert all(f"plugin a: {each}" in caplog.text for each in warnings)


def test_the_class_may_come_from_another_module_of_the_folder(plugins):
    (folder := plugins.own / "a").mkdir()
    plugins.write_module("code", f"class Plugin:\n{METHOD * 2}class Pager:\n{METHOD}", to=folder)
    plugins.write_module("__init__", "from .code import Pager, Plugin", to=folder)
    assert plugins.load("a")[0].warnings == [UNUSED, TWICE.format("stop", 7, 9)]
