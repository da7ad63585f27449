"""Where plugins are looked for, and files that cannot be loaded."""

import errno
import os
import sys
from pathlib import Path

import pytest

from tests.plugin_host.conftest import Install, Plugins
from tests.plugin_host.hosting import EMPTY

NO_HOOKS = "no hooks found"


def test_plugin_dirs_come_before_installed_packages_and_those_before_bundled_plugins(
    plugins, install: Install
):
    install("a", "ep_a:Plugin", "class Plugin:\n    def __init__(self, agent): ...\n")
    for name in ("a", "b"):
        plugins.write(name, EMPTY, to=plugins.bundled)
    loaded = plugins.load("a", "b")
    assert [p.source for p in loaded] == [
        "serfd_a 1.2, ep_a:Plugin (installed package)",
        f"{plugins.bundled}/b.py (comes with serfd)",
    ]
    plugins.write("a", EMPTY)
    assert plugins.load("a")[0].source == f"{plugins.own}/a.py (plugin_dirs)"


def test_an_entry_point_names_a_class_or_a_module(plugins: Plugins, install: Install) -> None:
    source = "class {}:\n    def __init__(self, agent): self.agent = agent\n"
    install("a", "ep_a:Elsewhere", source.format("Elsewhere"))
    install("b", "ep_b", source.format("Plugin"))
    assert [type(p.plugin).__name__ for p in plugins.load("a", "b")] == ["Elsewhere", "Plugin"]


@pytest.mark.parametrize(
    ("source", "text"),
    [
        ("def Plugin(): class", ":7: SyntaxError"),
        ("class Plugin: pass\n1 / 0", ":6: ZeroDivisionError: division by zero"),
        ("import nosuchmodule\nclass Plugin: pass", ":5: ModuleNotFoundError: No module named"),
        ("raise SystemExit('bye')\nclass Plugin: pass", ":5: SystemExit: bye"),
        ("class Plugins: pass", f"{NO_HOOKS}; the class Plugins must be named Plugin"),
        ("Plugin = 'class Plugin'", NO_HOOKS),
        ("class Plugin:\n    def __init__(self, agent, url): ...",
         "__init__ must take (self, agent), found (agent, url)"),
        ("class Pager:\n    @hookimpl\n    def start(self): ...  # no class Plugin",
         f"{NO_HOOKS}; the class Pager must be named Plugin"),
        ("class Plugin:\n    def __init__(self, agent): self.x", ":6: AttributeError"),
        ("class Plugin:\n    Settings = dict", "expected a subclass of serfd.hooks.Struct"),
        ("class Plugin:\n    class Settings(Struct):\n        x: Deferred = None\n    "
         "def __init__(self, agent, settings): ...", "a setting cannot be of type Deferred"),
        ("class Plugin:\n    class Settings(Struct): ...\n    def __init__(self, agent): ...",
         "__init__ must take (self, agent, settings), found (agent)"),
    ],
)  # fmt: skip
def test_an_error_in_a_file_is_reported_with_its_place(plugins, source, text):
    path = plugins.write("a", source)
    text_seen = plugins.error(a={"x": 1} if "Deferred" in source else {})
    assert text in text_seen
    assert str(path) in text_seen or "plugin 'a'" in text_seen


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("webhok", "[plugins.webhok]; looked in {own}, installed packages, {bundled}; "
         "did you mean 'webhook'?"),
        ("docker", "{bundled}; did you mean 'containers'?"),
        ("gossip", "{bundled}; did you mean [gossip], which is no plugin?"),
        ("xyzzy", "{bundled}. A package must have an entry point in the group serfd.plugins"),
        ("../own/webhook", "is not a plugin's name"),
        ("", "is not a plugin's name"),
    ],
)  # fmt: skip
def test_the_error_for_an_unknown_plugin_lists_the_places_searched(plugins, name, text):
    plugins.write("webhook", EMPTY)
    assert text.format(own=plugins.own, bundled=plugins.bundled) in plugins.error(name)


def test_two_packages_with_one_plugin_are_refused(plugins: Plugins, install: Install) -> None:
    source = "class Plugin:\n    def __init__(self, agent): ...\n"
    install("a", "ep_one", source, package="one")
    install("a", "ep_two", source, package="two")
    assert plugins.error("a") == (
        "plugin 'a' is offered twice: by one 1.2, ep_one (installed package) and two 1.2, ep_two "
        "(installed package)"
    )


def test_an_entry_point_that_cannot_be_imported_or_is_neither_class_nor_module_is_an_error(
    plugins, install: Install
):
    install("a", "ep_bad:Plugin", "1 / 0\n")
    assert "ep_bad.py:1: ZeroDivisionError" in plugins.error("a")
    install("b", "ep_value:Plugin", "Plugin = 3\n")
    assert "expected a class or a module, found 3" in plugins.error("b")


def upgrade(site, old, new):
    info = (site / f"serfd_a-{old}.dist-info").rename(site / f"serfd_a-{new}.dist-info")
    (info / "METADATA").write_text(f"Metadata-Version: 2.1\nName: serfd_a\nVersion: {new}\n")
    os.utime(site, ns=(0, site.stat().st_mtime_ns + 10**9))  # Python caches a listing by this time


def test_a_reload_after_an_upgrade_names_the_version_that_runs(plugins, install, tmp_path):
    install("a", "ep_a", "class Plugin: ...")
    first = plugins.load("a")
    assert (plugins.load("a", held=first), first[0].warnings) == (first, [])
    upgrade(tmp_path / "site", "1.2", "2.0")
    [second] = plugins.load("a", held=first)
    warning = "serfd_a 2.0 is installed, but 1.2 still runs; restart serfd"
    assert (second.source, second.warnings) == ("serfd_a 1.2, ep_a (installed package)", [warning])
    assert plugins.load("a", held=[second]) == [second]
    assert plugins.error(a={"new_in_2": 1}, held=[second]).endswith(f"({warning})")
    upgrade(tmp_path / "site", "2.0", "1.2")
    assert plugins.load("a", held=[second])[0].warnings == []


def test_an_upgrade_of_a_package_that_could_not_be_imported_runs(plugins, install, tmp_path):
    install("a", "ep_a", "1 / 0")
    assert "ZeroDivisionError" in plugins.error("a")
    (tmp_path / "site/ep_a.py").write_text("class Plugin: ...")
    upgrade(tmp_path / "site", "1.2", "2.0")
    [loaded] = plugins.load("a")
    assert (loaded.source, loaded.warnings) == ("serfd_a 2.0, ep_a (installed package)", [])


def test_a_plugin_dir_must_exist(plugins):
    plugins.own.rmdir()
    assert plugins.error("a").startswith(
        f"plugin_dirs: '{plugins.own}' is not a directory: No such"
    )


FOLDER_PLUGIN = """
from serfd.hooks import hookimpl
from .words import GREETING

@hookimpl
def start(): ...
"""


def write_folder(plugins: Plugins, words: str) -> Path:
    folder = plugins.own / "greeter"
    folder.mkdir(exist_ok=True)
    (folder / "__init__.py").write_text(FOLDER_PLUGIN)
    (folder / "words.py").write_text(words)
    return folder


def test_a_plugin_can_be_a_folder_with_several_modules(plugins: Plugins) -> None:
    folder = write_folder(plugins, "GREETING = 'hello'\n")
    (old,) = plugins.load("greeter")
    assert old.source == f"{folder} (plugin_dirs)"
    assert old.module is not None
    assert old.module.GREETING == "hello"
    assert plugins.load("greeter", held=[old]) == [old]
    write_folder(plugins, "GREETING = 'good morning'\n")
    (new,) = plugins.load("greeter", held=[old])
    assert new.module is not None
    assert (old.module.GREETING, new.module.GREETING) == ("hello", "good morning")
    old.forget()
    left = [name for name in sys.modules if "greeter" in name]
    assert left == [new.module.__name__, f"{new.module.__name__}.words"]


def test_an_error_in_a_module_of_a_folder_is_reported_with_its_place(plugins: Plugins) -> None:
    folder = write_folder(plugins, "1 / 0\n")
    before = set(sys.modules)
    assert f"{folder}/words.py:1: ZeroDivisionError" in plugins.error("greeter")
    assert set(sys.modules) == before


def test_a_name_that_no_file_can_have_is_refused(plugins):
    assert "too long for a file" in plugins.error("a" * 253)


@pytest.mark.parametrize(
    ("file", "content"),
    [
        ("_roster.pth", "{}\n"),
        ("__editable___roster_1_finder.py", "MAPPING = {{'roster': '{}/roster'}}\n"),
    ],
)
def test_a_new_editable_package_needs_a_restart(plugins, tmp_path, monkeypatch, file, content):
    (packages := tmp_path / "site-packages").mkdir()
    (checkout := tmp_path / "checkout").mkdir()
    (checkout / "roster.py").touch()
    (packages / file).write_text(content.format(checkout))
    monkeypatch.syspath_prepend(packages)
    monkeypatch.setattr("site.getsitepackages", lambda: [str(packages)])
    plugins.write_module("a", "import roster")
    assert "No module named 'roster'; restart serfd" in plugins.error("a")
    plugins.write_module("a", "import rota")
    assert "No module named 'rota'; to install it" in plugins.error("a")


@pytest.mark.parametrize("table", ["Serfd_IRC", "serfd-irc"])
def test_the_name_of_a_package_leads_to_its_plugin(plugins, install, table):
    install("irc", "ep_chat", "class Plugin: ...")
    assert plugins.error(table).endswith("; that is a package, which offers 'irc'")


def test_a_half_removed_package_does_not_spoil_the_hint(plugins, install, tmp_path):
    install("irc", "ep_chat", "class Plugin: ...")
    (tmp_path / "site/serfd_irc-1.2.dist-info/METADATA").write_text("")
    assert plugins.error("metrcs").startswith("no plugin 'metrcs'")
    assert [each.source for each in plugins.load("irc")] == ["ep_chat (installed package)"]


def test_a_bundled_plugin_does_not_replace_one_that_cannot_be_read(plugins, monkeypatch):
    def stat(path, *args, **options):
        if plugins.own / "a" in Path(path).parents:
            raise PermissionError(errno.EACCES, os.strerror(errno.EACCES), path)
        return real_stat(path, *args, **options)

    plugins.write("a", EMPTY, to=plugins.bundled)
    (plugins.own / "a").mkdir()
    (plugins.own / "a/__init__.py").write_text("class Plugin: ...")
    real_stat = os.stat
    with monkeypatch.context() as patches:  # no mode keeps root out
        patches.setattr(os, "stat", stat)
        error = plugins.error("a")
    assert "plugin 'a': cannot read" in error
    assert "Permission denied" in error
