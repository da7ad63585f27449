"""Plugins of a test, given as files, classes or names."""

from pathlib import Path
from types import ModuleType

import pytest

from serfd.testing.plugin_files import CLASSES, PluginFiles


class Ping:
    pass


@pytest.fixture
def files(tmp_path: Path) -> PluginFiles:
    (tmp_path / "stand-ins").mkdir()
    return PluginFiles(tmp_path, tmp_path / "stand-ins", ["/etc/serfd/plugins"])


def test_a_file_is_found_by_its_path_and_its_directory_is_searched_once(
    files: PluginFiles, tmp_path: Path
) -> None:
    (tmp_path / "notes.py").touch()
    assert files.find("notes.py") == files.find(tmp_path / "notes.py") == "notes"
    assert files.folders == ["/etc/serfd/plugins", str(tmp_path / "stand-ins"), str(tmp_path)]


def test_a_name_is_left_to_the_loader(files: PluginFiles) -> None:
    assert files.find("script") == "script"


def test_a_missing_file_is_an_error(files: PluginFiles) -> None:
    with pytest.raises(ValueError, match=r"there is no file .*nowhere\.py"):
        files.find("nowhere.py")


def test_a_class_gets_a_file_until_it_is_forgotten(files: PluginFiles, tmp_path: Path) -> None:
    assert files.find(Ping) == "ping"
    names: dict[str, object] = {}
    exec((tmp_path / "stand-ins/ping.py").read_text(), names)
    assert names["Plugin"] is Ping
    assert Ping in CLASSES.values()
    files.forget()
    assert Ping not in CLASSES.values()


@pytest.mark.parametrize("own_process", [False, True])
@pytest.mark.parametrize(
    "hooks",
    [
        "class Settings(Struct): to: str\n"
        "@hookimpl\ndef member_failed(members, settings): page(settings.to, members[0].name)",
        "class Plugin:\n class Settings(Struct): to: str\n"
        " @hookimpl\n def member_failed(self, members, settings): page(settings.to, 'n3')\n"
        " def __init__(self, agent, settings): pass",
    ],
    ids=["functions", "class"],
)
def test_an_imported_module_keeps_its_patches(serf_cluster, hooks, own_process):
    pager, paged = ModuleType("site.pager"), []
    exec(f"from serfd.hooks import Struct, hookimpl\n{hooks}", vars(pager))
    pager.page = lambda *words: paged.append(words)
    cluster = serf_cluster(3)
    loaded = cluster.load(pager, to="ops", own_process=own_process)
    cluster.fail("n3")
    assert paged == [("ops", "n3")]
    assert loaded is pager or type(loaded) is pager.Plugin
    assert cluster.stats().name == "pager"
