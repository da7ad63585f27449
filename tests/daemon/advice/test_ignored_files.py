"""Files that seem to be meant as plugins, but that never run."""

import os

import pytest

from serfd.config.settings import Config
from serfd.daemon.advice.ignored_files import NAMED_MAX, ignored_files

SCRIPT = "#!/bin/sh\n"
PLUGIN = "from serfd.hooks import hookimpl\n@hookimpl\ndef start(): ...\n"
AS_HANDLER = "drop_in_dir is for Python plugins, so add it to event_handlers"


@pytest.fixture
def folder(tmp_path):
    (tmp_path / "plugins.d").mkdir()
    return tmp_path / "plugins.d"


def notes(folder, **settings):
    return ignored_files(Config(drop_in_dir=str(folder), **settings), [])


@pytest.mark.parametrize(
    ("name", "text", "remedy"),
    [
        ("join.sh", "echo", AS_HANDLER),
        ("tags", SCRIPT, AS_HANDLER),
        ("notify", "\x7fELF\0", AS_HANDLER),
        ("hello", SCRIPT + PLUGIN, "a plugin's name must end in .py"),
        ("hello.txt", PLUGIN, "a plugin's name must end in .py"),
    ],
)
def test_a_program_or_a_misnamed_plugin_is_named(folder, name, text, remedy):
    (folder / name).write_text(text)
    assert notes(folder) == [f"serfd does not run {folder / name}; {remedy}"]


def test_what_is_not_meant_to_run_is_not_named(folder):
    names = "a.py a.py.off a.sh.off a.sh.bak a.sh~ .a.sh a.sh.dpkg-old a.sh.1 README a.so"
    for name in names.split():
        (folder / name).write_text(SCRIPT + PLUGIN)
    (folder / "data.json").write_text("{}")
    (folder / "dangling").symlink_to("nowhere")
    os.mkfifo(folder / "pipe")
    assert notes(folder) == notes(folder / "missing") == []


def test_a_file_that_is_mentioned_is_not_named(folder):
    for name in "of-plugin.sh", "of-folder.sh", "of-handler.sh", "plugin.sh":
        (folder / name).write_text(SCRIPT)
    (folder / "handler.sh").write_text(f"{SCRIPT}. ./of-handler.sh")
    (folder / "a.py").write_text("RUN = 'of-plugin.sh'")
    (folder / "b").mkdir()
    (folder / "b/__init__.py").touch()
    (folder / "b/part.py").write_text("RUN = '../of-folder.sh'")
    assert notes(folder, event_handlers=[f"user={folder}/handler.sh now"]) == [
        f"serfd does not run {folder}/plugin.sh; {AS_HANDLER}"
    ]


def test_the_number_of_notes_is_limited(folder):
    for number in range(NAMED_MAX + 1):
        (folder / f"a{number}.sh").write_text(SCRIPT)
    assert len(notes(folder)) == NAMED_MAX


@pytest.mark.parametrize("given", ["serfd.toml", "."])
def test_a_plugins_d_that_no_setting_names_is_named(folder, given):
    paths = [str(folder.parent / given)]
    assert ignored_files(Config(), paths) == []
    (folder / "a.py").write_text(PLUGIN)
    assert ignored_files(Config(), paths) == [
        f"serfd does not run {folder}/a.py; set own_process = true, "
        f'and set drop_in_dir = "{folder}"'
    ]
    for config in (
        Config(drop_in_dir=str(folder)),
        Config(plugin_dirs=[str(folder)]),
        Config(event_handlers=[f"{folder}/a.py"]),
    ):
        assert ignored_files(config, paths) == []
