"""Which changes in a plugin's folder a reload applies."""

import os
import sys
from pathlib import Path

import pytest

from serfd.plugin_host.loading import plugin_folders

CODE = """
import logging, os, sqlite3, tempfile
from pathlib import Path
HERE = Path(__file__).parent
@hookimpl
def user_event(event): exec(event.payload.decode())
"""


def write(path, text="new"):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)


@pytest.fixture
def folder(plugins):
    (folder := plugins.own / "a").mkdir()
    plugins.write_module("__init__", CODE, to=folder)
    write(folder / "body.txt", "old")
    return folder


def is_replaced(plugins, held):
    [new] = plugins.load("a", held=held)
    assert (new.module is held[0].module) == (new is held[0])
    return new is not held[0]


@pytest.mark.parametrize("name", ["body.txt", "new.txt", ".env", "deep/er/x.json", "deep/x.py"])
def test_a_changed_or_new_file_replaces_the_plugin(plugins, folder, name):
    held = plugins.load("a")
    write(folder / name)
    assert is_replaced(plugins, held)


def test_a_removed_file_replaces_the_plugin_and_a_touched_one_does_not(plugins, folder):
    held = plugins.load("a")
    os.utime(folder / "body.txt", (1, 1))
    assert not is_replaced(plugins, held)
    (folder / "body.txt").unlink()
    assert is_replaced(plugins, held)


@pytest.mark.parametrize("changed", ["file.txt", "lib/words.py", "lib/words.txt"])
def test_changes_are_seen_through_links(plugins, folder, tmp_path, changed):
    for name in ("file.txt", "lib/words.py", "lib/words.txt"):
        write(tmp_path / name, "old")
    for name in ("file.txt", "lib"):
        (folder / name).symlink_to(tmp_path / name)
    (tmp_path / "lib/circle").symlink_to(folder)
    (tmp_path / "lib/dangling.py").symlink_to("gone")
    os.mkfifo(folder / "pipe")
    held = plugins.load("a")
    assert not is_replaced(plugins, held)
    write(tmp_path / changed)
    assert is_replaced(plugins, held)


def test_caches_environments_and_leftovers_of_editors_are_no_changes(plugins, folder):
    write(folder / "env/pyvenv.cfg")
    write(folder / "cache/CACHEDIR.TAG")
    held = plugins.load("a")
    for name in [
        "env/lib/x.py",
        "cache/x",
        "__pycache__/x",
        ".git/index",
        "body.txt~",
        ".body.txt.swp",
    ]:
        write(folder / name)
    write(folder / "venv/pyvenv.cfg")
    assert not is_replaced(plugins, held)


def test_an_edit_that_keeps_a_modules_size_and_time_is_applied(plugins, folder, monkeypatch):
    monkeypatch.setattr(sys, "dont_write_bytecode", False)
    plugins.write_module("__init__", f"from .words import WORD{CODE}", to=folder)
    for word in ("one", "two"):
        write(folder / "words.py", f"WORD = {word!r}")
        os.utime(folder / "words.py", (1, 1))
        assert word == plugins.load("a")[0].module.WORD


def test_a_large_file_counts_by_its_time_and_a_large_folder_is_logged(
    plugins, folder, monkeypatch, caplog
):
    monkeypatch.setattr(plugin_folders, "COMPARED_SIZE_MAX", 2)
    monkeypatch.setattr(plugin_folders, "ENTRIES_MAX", 2)
    write(folder / "late.txt")
    held = plugins.load("a")
    assert f"a reload misses changes of {folder}/late.txt" in caplog.text
    os.utime(folder / "body.txt", (1, 1))
    assert is_replaced(plugins, held)


def test_a_folder_imports_its_modules_and_reads_its_files_as_a_package_does(plugins, folder):
    write(folder / "words.py", "WORD = 'hello'")
    code = "from importlib.resources import files\nfrom .words import WORD\n"
    code += "BODY = files(__package__).joinpath('body.txt').read_text()\n"
    plugins.write_module("__init__", code + CODE, to=folder)
    [loaded] = plugins.load("a")
    assert (loaded.module.WORD, loaded.module.BODY) == ("hello", "old")


def test_only_the_first_files_of_a_large_folder_are_read(plugins, folder, tmp_path, monkeypatch):
    monkeypatch.setattr(plugin_folders, "COMPARED_TOTAL_MAX", 25)
    for number in range(50):
        write(tmp_path / f"media/{number:02}.bin", "ten bytes.")
    (folder / "media").symlink_to(tmp_path / "media")
    opened, open_file = [], Path.open
    with monkeypatch.context() as patch:
        patch.setattr(Path, "open", lambda *a, **k: opened.append(a[0].name) or open_file(*a, **k))
        held = plugins.load("a")
    assert [name for name in opened if name.endswith(".bin")] == ["00.bin", "01.bin"]
    os.utime(folder / "body.txt", (1, 1))
    assert not is_replaced(plugins, held)
    write(tmp_path / "media/49.bin")
    assert is_replaced(plugins, held)


@pytest.mark.parametrize("name", ["env/lib/x.py", ".venv/lib/x.so", ".deps/x.py"])
def test_an_upgraded_library_replaces_a_plugin_that_has_its_own_process(plugins, folder, name):
    def load(held=()):
        return plugins.load(held=held, a={"own_process": True})

    write(folder / "env/pyvenv.cfg")
    write(folder / name, "old")
    held = load()
    for other in ("env/lib/__pycache__/x.pyc", "env/pip.log", ".git/index"):
        write(folder / other)
    assert load(held) == held
    write(folder / name, "upgraded")
    assert load(held) != held
