"""Warnings about functions that look like hooks, but that serfd never calls."""

import sys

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


@pytest.mark.parametrize(
    ("name", "hook"),
    [
        ("on_join", "member_join"),
        ("onMemberLeft", "member_leave"),
        ("handle_failure", "member_failed"),
        ("node_updated", "member_update"),
        ("on_user_event", "user_event"),
        ("on_shutdown", "stop"),
    ],
)
@pytest.mark.parametrize("above", [START, "class Plugin:\n  x = 1\n  "], ids=["function", "method"])
def test_a_function_that_is_named_like_a_hook_gets_the_name(plugins, above, name, hook):
    plugins.write_module("a", f"{above}def {name}(self): return self.x")
    assert plugins.load("a")[0].warnings == [
        f"{name} in line 7 is never called; rename {name} to {hook}, and mark it with @hookimpl"
    ]


@pytest.mark.parametrize(
    "source",
    [
        "def on_join(): ...\nHANDLERS = [on_join]",
        "def on_join(): ...\ndef call(it, kind): getattr(it, 'on_' + kind)()",
        "def on_join(): ...\ndef call(kind): globals()['on_' + kind]()",
        "@staticmethod\ndef on_join(): ...",
        "class Listener:\n  def on_join(self): ...",
        "class Plugin(Deferred):\n  def __init__(self): ...\n  def on_join(self): ...",
        "class Plugin:\n  def __init__(self): [].append(self)\n  def on_join(self): ...",
        "class Plugin:\n  def __init__(self): self.to = [self]\n  def on_join(self): ...",
        "class A:\n  def __init__(self): id(self)\nclass Plugin(A):\n  def on_join(self): ...",
        "def join(): ...\ndef on_message(): ...\ndef _on_join(): ...",
    ],
)
def test_a_function_that_something_else_may_call_gets_no_warning(plugins, source):
    plugins.write_module("a", source if "class Plugin" in source else START + source)
    assert plugins.load("a")[0].warnings == []


def test_another_module_of_a_folder_may_call_the_function(plugins):
    (folder := plugins.own / "a").mkdir()
    plugins.write_module("__init__", f"{START}def on_join(): ...", to=folder)
    assert plugins.load("a")[0].warnings == []


TIMED = """
library = {"__name__": "library"}
exec("def timed(hook): return lambda *args, **named: hook(*args, **named)", library)
timed = library["timed"]
"""


@pytest.mark.parametrize(
    ("source", "name"),
    [
        (f"{START}@timed\n@hookimpl\ndef stop(): ...", "stop"),
        (f"{START}@timed\n@timed\n@hookimpl(specname='stop')\ndef end(): ...", "end"),
        (f"class Plugin:\n    @timed\n{METHOD}", "stop"),
    ],
)
def test_a_mark_below_a_decorator_without_wraps_is_pointed_out(plugins, source, name):
    plugins.write_module("a", TIMED + source)
    [warning] = plugins.load("a")[0].warnings
    assert warning.startswith(f"a decorator hides the @hookimpl of {name},")


def test_a_wrapped_copy_of_a_hook_is_no_mistake(plugins):
    plugins.write_module("a", f"{TIMED}{START}timed_start = timed(start)")
    assert plugins.load("a")[0].warnings == []


def test_of_two_marks_only_the_top_one_counts(plugins):
    plugins.write_module("a", f"@hookimpl(specname='stop')\n{START}")
    [plugin] = plugins.load("a")
    assert list(plugin.hooks) == ["stop"]
    assert plugin.warnings[0].startswith("start in line 7 has several @hookimpl")


def test_a_file_whose_only_mark_is_hidden_is_not_told_to_mark_its_hooks(plugins):
    plugins.write_module("a", f"{TIMED}@timed\n{START}")
    assert "no hooks found; a decorator hides the @hookimpl of start" in plugins.error("a")


IMPORT = "from serfd.hooks import hookimpl\n"


@pytest.mark.parametrize(
    ("value", "source", "warnings"),
    [
        ("ep_a", f"{START}class Pager:\n{METHOD}", [UNUSED]),
        ("ep_a", START * 2, [TWICE.format("start", 3, 5)]),
        ("ep_a:Plugin", f"class Plugin: ...\nclass Pager:\n{METHOD}", [UNUSED]),
        ("ep_a:Pager", f"{START}class Pager:\n{METHOD}", []),
    ],
)
def test_an_installed_plugin_gets_the_same_warnings(
    plugins, install, monkeypatch, tmp_path, value, source, warnings
):
    monkeypatch.setenv("PYTHONPATH", str(tmp_path / "site"))
    install("a", value, IMPORT + source)
    assert plugins.load("a")[0].warnings == warnings


def test_a_package_may_offer_a_class_of_one_plugins_module_under_its_own_name(
    plugins, install, monkeypatch, tmp_path
):
    site = tmp_path / "site"
    monkeypatch.setenv("PYTHONPATH", str(site))
    install("a", "ep_nested.hooks", "")
    (site / "ep_nested").mkdir()
    (site / "ep_nested/hooks.py").write_text(f"{IMPORT}{START}class Pager:\n{METHOD}")
    (site / "ep_nested/__init__.py").write_text("from .hooks import Pager")
    with open(site / "serfd_a-1.2.dist-info/entry_points.txt", "a") as entry_points:
        print("b = ep_nested:Pager", file=entry_points)
    monkeypatch.delitem(sys.modules, "ep_nested", raising=False)
    assert [plugin.warnings for plugin in plugins.load("a", "b")] == [[], []]


def test_plugins_that_share_a_module_get_no_warning_of_each_others_hooks(
    plugins, install, monkeypatch, tmp_path
):
    monkeypatch.setenv("PYTHONPATH", str(tmp_path / "site"))
    install("a", "ep_a", f"{IMPORT}{START}class Pager:\n{METHOD}")
    with open(tmp_path / "site/serfd_a-1.2.dist-info/entry_points.txt", "a") as entry_points:
        print("b = ep_a:Pager", file=entry_points)
    assert [plugin.warnings for plugin in plugins.load("a", "b")] == [[], []]
