"""The files of `drop_in_dir` run without a table, and their faults stay their own."""

import os
import sys
import threading
from collections import Counter

import pytest
from twisted.internet.defer import Deferred

from serfd.base.errors import ConfigError
from serfd.config.load import load as load_config
from serfd.config.settings import Config
from serfd.plugin_host.loader import Loader, prepare_all
from serfd.plugin_host.loading import drop_ins
from tests.systemd.units import documented

NOBODY = 65534
GOOD = "from serfd.hooks import hookimpl\n@hookimpl\ndef start(): pass\n"
WITH_SETTINGS = f"{GOOD}from serfd.hooks import Struct\nclass Settings(Struct):\n    n: int = 0\n"
as_root = pytest.mark.skipif(os.geteuid() != 0, reason="needs root, to give files away")


class Folder:
    def __init__(self, path, agent):
        self.path, self._agent = path, agent
        self.refused = {}

    def drop(self, name, text=GOOD):
        (self.path / name).parent.mkdir(parents=True, exist_ok=True)
        (self.path / name).write_text(text)
        return self.path / name

    def load(self, held=(), **tables):
        refusals = []
        config = Config(drop_in_dir=str(self.path), plugins=tables, own_process=False)
        loaded = Loader(config, self._agent, held=held, refused=refusals.append).load()
        self.refused = {each.name: each.why for each in refusals}
        return loaded

    def names(self, **tables):
        return [each.name for each in self.load(**tables)]


@pytest.fixture
def folder(tmp_path, agent):
    (tmp_path / "top/plugins.d").mkdir(parents=True)
    return Folder(tmp_path / "top/plugins.d", agent)


def test_files_and_folders_run_and_need_a_table_only_for_settings(folder):
    for name in ("c.py", "a/__init__.py", "b.py"):
        folder.drop(name, WITH_SETTINGS)
    loaded = folder.load(b={"n": 2})
    assert [(each.name, each.settings.n) for each in loaded] == [("b", 2), ("a", 0), ("c", 0)]
    prepared = prepare_all(Config(drop_in_dir=str(folder.path)))
    assert [each.found.name for each in prepared] == ["a", "b", "c"]


def test_a_file_that_tables_use_runs_only_for_them(folder):
    folder.drop("a.py")
    folder.drop("b.py")
    assert folder.names(b={"plugin": "a"}, c={"plugin": "a"}) == ["b", "c"]
    assert "[plugins.b] gives this name to another plugin" in folder.refused["b.py"]


def test_leftovers_and_tests_are_ignored(folder):
    for name in (
        "a.py~", ".a.py.swp", "#a.py#", "._a.py", "~$a.py", "a.py.dpkg-old", "a.py.orig", "4913",
        "flycheck_a.py", "a_flymake.py", "test_a.py", "conftest.py", "_private.py", "README",
        "a.bak/__init__.py", "a~/__init__.py", "__pycache__/a.py", "tests/a.py", "texts/a.j2",
    ):  # fmt: skip
        folder.drop(name)
    (folder.path / ".#a.py").symlink_to("root@host.1234")
    (folder.drop("b/__init__.py").parent / ".#__init__.py").symlink_to("root@host.1234")
    assert (folder.names(), folder.refused) == (["b"], {})


@pytest.mark.parametrize(
    ("file", "text", "why"),
    [
        ("a.py", "def (", "a.py:1: SyntaxError"),
        ("a.py", "", "is empty"),
        ("a.py", "raise SystemExit(3)", "SystemExit"),
        ("a.py", "class Plugin:\n    def __init__(self, agent): 1 / 0", "ZeroDivisionError"),
        ("a.py", WITH_SETTINGS.replace(" = 0", ""), "missing key 'n' in [plugins.a]"),
        ("a.py", "import some_library", "pip install PACKAGE"),
        ("a.py", "import good", "cannot import the files beside it"),
        ("a copy.py", GOOD, "rename it"),
        ("a.PY", GOOD, "rename it"),
        ("a/main.py", GOOD, "needs the file __init__.py"),
    ],
)
def test_a_file_that_cannot_load_is_refused_alone(folder, file, text, why):
    folder.drop(file, text)
    folder.drop("good.py")
    assert folder.names() == ["good"]
    [said] = folder.refused.values()
    assert why in said


def test_links_that_lead_nowhere_and_pipes_are_refused(folder):
    (folder.path / "a.py").symlink_to("gone.py.txt")
    (folder.path / "b").symlink_to("b")
    os.mkfifo(folder.path / "c.py")
    assert (folder.names(), [*folder.refused]) == ([], ["a", "b", "c"])


def test_the_previous_version_keeps_running_unless_others_can_change_it(folder):
    file = folder.drop("a.py")
    held = folder.load()
    folder.drop("a.py", "def (")
    assert folder.load(held) == held
    assert folder.refused["a"].endswith("(its previous version keeps running)")
    file.chmod(0o646)
    assert folder.load(held) == []


def test_a_wrong_table_spares_another_table_of_the_same_file(folder):
    folder.drop("a.py", "class Plugin:\n  def __init__(self, agent): assert agent.plugin == 'y'")
    [kept] = folder.load(x={"plugin": "a"}, y={"plugin": "a"})
    assert sys.modules[kept.module_name] is kept.module


@pytest.mark.parametrize(
    "name", ["../../notes", "/etc/a", "a/../..", ".", "..", "a/./b", "a\nb", "a\0", "a\x9b"]
)
def test_a_table_whose_name_could_lead_out_of_state_dir_is_refused(folder, name):
    folder.drop("a.py")
    assert folder.names(**{name: {"plugin": "a"}}) == []
    assert f"rename the table {name!r}" in folder.refused[name]
    # `--check` copies the directories of these names, and a start removes empty ones.
    assert drop_ins.plugin_names(Config(plugins={name: {}})) == []


@pytest.mark.parametrize("name", ["eu/web", "web.eu", "a..b", ".a", "...", "my pool", "Köln"])
def test_other_names_of_tables_are_taken(folder, name):
    folder.drop("a.py")
    assert folder.names(**{name: {"plugin": "a"}}) == [name]


def test_a_missing_directory_costs_only_its_plugins(folder):
    folder.path.rmdir()
    assert folder.names(a={}, script={}) == ["script"]
    assert [*folder.refused] == ["drop_in_dir", "a"]


def test_the_error_of_another_plugin_still_fails_the_whole_load(folder):
    folder.drop("a.py")
    with pytest.raises(ConfigError, match="unknown key 'x'"):
        folder.load(script={"x": 1})


@pytest.mark.parametrize(
    ("table", "step"), [("greter", "did you mean 'greeter'"), ("xyzzy", "remove the table too")]
)
def test_a_table_without_a_dropped_file_gets_the_next_step(folder, table, step):
    folder.drop("greeter.py")
    with pytest.raises(ConfigError, match=f"looked in {folder.path}, .*{step}"):
        folder.load(**{table: {}})


def test_a_signal_during_an_import_still_ends_the_start(folder):
    folder.drop("a.py", "from serfd.daemon.main import _Signalled\nraise _Signalled(15, 1)")
    with pytest.raises(ConfigError):
        folder.load()


def test_the_number_of_files_is_limited(folder, monkeypatch):
    monkeypatch.setattr(drop_ins, "DROP_INS_MAX", 1)
    folder.drop("a.py")
    folder.drop("b.py")
    assert folder.names() == ["a"]
    assert "more than 1 plugins" in folder.refused["drop_in_dir"]


PLACES = ["a/__init__.py", "a/deep/part.py", "a/deep", "a", ".", "..", "../linked.py"]


def drop_folder(folder, place):
    folder.drop("a/__init__.py", "raise AssertionError('it was run')")
    folder.drop("a/deep/part.py")
    (folder.path / "a/link.py").symlink_to(folder.drop("../linked.py"))
    return (folder.path / place).resolve()


@pytest.mark.parametrize("place", PLACES)
def test_what_everybody_can_write_is_not_run(folder, place):
    path = drop_folder(folder, place)
    path.chmod(0o757)
    assert folder.names() == []
    assert folder.refused["a"].endswith(f"run chmod go-w {path}")


@as_root
@pytest.mark.parametrize("place", PLACES)
def test_what_another_user_owns_is_not_run(folder, place):
    path = drop_folder(folder, place)
    os.chown(path, NOBODY, -1)
    assert folder.names() == []
    assert folder.refused["a"].endswith(f"run chown -h root {path}")


@as_root
def test_only_a_group_without_other_members_may_write(folder):
    file = folder.drop("a.py")
    file.chmod(0o664)
    assert folder.names() == ["a"]
    os.chown(file, -1, NOBODY)
    assert folder.names() == []


def test_a_sticky_directory_may_be_above_the_folder_but_not_be_it(folder):
    folder.drop("a.py")
    folder.path.parent.chmod(0o1777)
    assert folder.names() == ["a"]
    folder.path.chmod(0o1777)
    assert folder.names() == []


def test_a_reload_examines_each_file_once_and_in_a_thread(folder, agent, monkeypatch):
    folder.drop("a/__init__.py")
    files = [str(folder.drop(f"a/.venv/lib/p{n}/{name}")) for n in range(5) for name in "xyz"]
    (folder.path / "a/.venv/lib64").symlink_to("lib")
    examined, threads, lstat = Counter(), set(), os.lstat

    def counted(path, **options):
        if "/.venv/lib/" in str(path):
            examined[str(path)] += 1
            threads.add(threading.current_thread())
        return lstat(path, **options)

    monkeypatch.setattr(os, "lstat", counted)
    config = Config(drop_in_dir=str(folder.path), own_process=False)
    loading = Deferred.fromCoroutine(Loader(config, agent).load_again())
    agent.reactor.advance(0)
    assert len(loading.result) == 1
    assert (examined.keys() >= set(files), set(examined.values())) == (True, {1})
    assert threading.current_thread() not in threads


def test_without_the_setting_nothing_new_runs_and_the_files_are_named(folder, agent):
    folder.drop("a.py")
    folder.drop("b.py")
    config = Config(plugin_dirs=[str(folder.path)], plugins={"a": {}}, own_process=False)
    assert [each.name for each in Loader(config, agent).load()] == ["a"]
    [warning] = drop_ins.files_without_table(config, [str(folder.path.parent)])
    assert "add [plugins.b]" in warning
    first, _ = drop_ins.files_without_table(Config(), [str(folder.path.parent)])
    assert first.endswith(f'set drop_in_dir = "{folder.path}"')
    config = Config(drop_in_dir=str(folder.path))
    assert not list(drop_ins.files_without_table(config, [str(folder.path.parent)]))


def test_a_relative_directory_is_beside_the_file_even_if_it_is_missing(tmp_path):
    (tmp_path / "a.toml").write_text('drop_in_dir = "none"')
    assert load_config([tmp_path]).drop_in_dir == str(tmp_path / "none")


@pytest.mark.parametrize(
    ("table", "step"),
    [({}, "name its directory in plugin_dirs"), ({"plugin_dirs": ["."]}, "above the first")],
)
def test_a_table_whose_file_is_not_looked_for_gets_the_next_step(agent, table, step):
    with pytest.raises(ConfigError, match=step):
        Loader(Config(plugins={"greeter": table}), agent).load()


@pytest.mark.parametrize(
    ("body", "table"),
    [
        ("def __init__(self, agent, settings): pass", {}),
        ("def __init__(self, agent, settings): pass", {"n": 1}),
        ("@hookimpl\n    def start(self, settings): pass", {}),
    ],
)
def test_settings_beside_the_class_get_the_next_step(folder, body, table):
    folder.drop("a.py", f"{WITH_SETTINGS}class Plugin:\n    {body}")
    folder.load(a=table)
    assert folder.refused["a"].endswith("add `Settings = Settings` to Plugin")


@pytest.mark.parametrize(
    "files",
    [
        {"pager.py": "import pager"},
        {"pager/__init__.py": "import pager"},
        {"pager/__init__.py": "from . import calls", "pager/calls.py": "import pager.client"},
        {"a/__init__.py": "from . import pager", "a/pager.py": "import pager"},
    ],
)
def test_a_plugin_with_the_name_of_a_missing_library_is_told_to_install_it(folder, files):
    for file, text in files.items():
        folder.drop(file, text)
    assert folder.names() == []
    assert "pip install PACKAGE" in str(folder.refused)


@pytest.mark.parametrize("file", ["a.py.off", "a.off/__init__.py"])
def test_the_tables_of_a_plugin_that_is_switched_off_are_skipped(folder, file):
    folder.drop(file, WITH_SETTINGS)
    tables = {"a": {"n": 1, "own_process": True, "hook_timeout": "5m"}, "b": {"plugin": "a"}}
    assert (folder.names(**tables), folder.refused) == ([], {})
    with pytest.raises(ConfigError, match="no plugin 'aa'"):
        folder.load(aa={})
    folder.load(a={"retry_join": ["n1"]})
    assert "[plugins.a] has retry_join. Settings belong above" in folder.refused["a"]


def test_a_copy_that_is_switched_off_stops_no_other_plugin_of_its_name(folder):
    for name in ("a.py", "a.py.off", "script.py.off"):
        folder.drop(name)
    assert folder.names(a={}, script={"handlers": ["true"]}) == ["a", "script"]


@pytest.mark.parametrize("text", [GOOD, WITH_SETTINGS])
@pytest.mark.parametrize("key", ["enabled", "disable"])
def test_a_guess_at_a_switch_is_told_how_to_switch_off(folder, text, key):
    folder.drop("a.py", text)
    folder.load(a={key: False})
    assert "rename its file to NAME.py.off" in folder.refused["a"]


def test_the_manuals_drop_in_for_a_scripts_permissions_gets_no_process(folder, serf_cluster):
    declares = documented("operate/permissions.md", "python", "report.sh")
    cluster = serf_cluster(1)
    cluster.load(folder.drop("reports.py", declares))
    cluster.load(folder.drop("more.py", f"{declares}\n@hookimpl\ndef start(): pass"))
    assert [cluster.stats(name).own_process for name in ("reports", "more")] == [False, True]
