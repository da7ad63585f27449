"""Files that seem to be meant as plugins or settings, but that serfd does not use."""

import os
import subprocess
import sys

import pytest

from serfd.config.settings import Config
from serfd.daemon.advice.ignored_files import (
    NAMED_MAX,
    ignored_files,
    unread_settings,
    unused_packages,
)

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
        f'serfd does not run {folder}/a.py; set drop_in_dir = "{folder}"'
    ]
    for config in (
        Config(drop_in_dir=str(folder)),
        Config(plugin_dirs=[str(folder)]),
        Config(event_handlers=[f"{folder}/a.py"]),
    ):
        assert ignored_files(config, paths) == []


# Settings.

SEEDS = 'retry_join = ["10.0.0.7"]\n'


def unread(directory, files, *more_paths, **settings):
    for name, text in files.items():
        (directory / name).parent.mkdir(exist_ok=True)
        (directory / name).write_bytes(text if isinstance(text, bytes) else text.encode())
    paths = [str(directory / each) for each in ("", *more_paths)]
    return unread_settings(Config(**settings), paths)


@pytest.mark.parametrize(
    ("name", "text", "key"),
    [
        ("serfd.conf", SEEDS + 'encrypt_key = "secret"', "encrypt_key"),
        ("serfd.conf", SEEDS.encode("utf-8-sig"), "retry_join"),
        ("serfd.TOML", SEEDS.encode("utf-16"), "retry_join"),
        ("config", '{"node_name": "a", "keyring_file": "/keys"}', "keyring_file"),
        ("serfd.yaml", "start_join:\n  - 10.0.0.7", "start_join"),
        ("conf.d/10-join.toml", SEEDS, "retry_join"),
        ("conf.d/handlers.conf", 'event_handlers = [\n  "a.sh",\n]', "event_handlers"),
    ],
)
def test_a_file_of_settings_that_is_not_read_is_named(tmp_path, name, text, key):
    assert unread(tmp_path, {name: text}) == [
        f"{tmp_path / name} sets {key}, but serfd does not read that file; "
        f"move its settings into a .toml file directly in {tmp_path}"
    ]


def test_a_setting_that_the_daemon_has_does_not_count(tmp_path):
    files = {"serfd.conf": SEEDS + 'encrypt_key = "secret"'}
    assert unread(tmp_path, files, retry_join=["10.0.0.8"], keyring_file="keys") == []
    assert "sets retry_join" in unread(tmp_path, files, keyring_file="keys")[0]


def test_a_former_file_of_serf_whose_settings_have_other_names_now_is_not_named(tmp_path):
    files = {"serf.conf": '{"start_join": ["10.0.0.7"], "event_handlers": ["a.sh"]}'}
    plugins = {"deploy": {"plugin": "script"}}
    assert unread(tmp_path, files, retry_join=["10.0.0.7"], plugins=plugins) == []


def test_backups_scripts_comments_and_other_settings_are_not_named(tmp_path):
    names = "a.toml.bak a.toml.j2 .a.conf README old/a.toml conf.d/a.toml.off conf.d/.a.toml"
    files = dict.fromkeys(names.split(), SEEDS) | {
        "handler": SCRIPT + "retry_join=yes",
        "pager.conf": "log_level = 'debug'\nmy_retry_join = 1",
        "comments.conf": f'# {SEEDS}# {{"encrypt_key": "secret"}}',
        "empty.conf": 'encrypt_key = ""\nretry_join = [ ]',
        "serfd.yaml": "encrypt_key: null\nretry_join:\nkeyring_file: ~\nstart_join:\n",
        "commented.conf": 'retry_join = [\n  # "10.0.0.7",\n]',
        "remarks.ini": "; a, start_join = 1\n// a, encrypt_key: 1",
        **dict.fromkeys(["consul.hcl", "compose.yml", "NOTES"], SEEDS),
        "binary": b"\0\0\xff",
    }
    os.mkfifo(tmp_path / "pipe")
    assert unread(tmp_path, files) == []


def test_a_file_that_is_read_in_another_way_is_not_named(tmp_path):
    files = dict.fromkeys(["a.conf", "b.conf", "conf.d/c.toml"], f"[plugins.pager]\n{SEEDS}")
    assert len(unread(tmp_path, files)) == 3
    (tmp_path / "a.toml").symlink_to("a.conf")
    assert unread(tmp_path, files, "b.conf", "conf.d") == []


def test_the_number_of_warnings_is_limited(tmp_path):
    files = {f"a{number}.conf": SEEDS for number in range(NAMED_MAX + 1)}
    assert len(unread(tmp_path, files)) == NAMED_MAX


@pytest.mark.slow
def test_the_check_warns_of_unread_settings_and_passes(tmp_path):
    (tmp_path / "serfd.toml").write_text('bind = "127.0.0.1"')
    (tmp_path / "serfd.conf").write_text(SEEDS)
    command = [sys.executable, "-m", "serfd.daemon", "--check", "--config-dir", tmp_path]
    said = subprocess.run(command, capture_output=True, text=True, check=True).stderr
    assert f"{tmp_path}/serfd.conf sets retry_join, but serfd does not read" in said


@pytest.fixture
def entry_points(tmp_path, monkeypatch):
    (tmp_path / "site/tools-1.0.dist-info").mkdir(parents=True)
    (tmp_path / "site/tools-1.0.dist-info/METADATA").write_text("Name: tools\nVersion: 1.0\n")
    monkeypatch.syspath_prepend(tmp_path / "site")
    return tmp_path / "site/tools-1.0.dist-info/entry_points.txt"


def test_an_installed_plugin_without_a_table_is_named(entry_points, folder):
    entry_points.write_text("[serfd.plugins]\nmail = m\npager = p\nchat = c\nsms = s\n")
    (folder / "sms.py").write_text(PLUGIN)
    config = Config(drop_in_dir=str(folder), plugins={"mail": {}, "ops": {"plugin": "chat"}})
    assert unused_packages(config) == [
        "serfd does not run the installed plugin pager; add the table [plugins.pager]"
    ]


def test_damaged_entry_points_do_not_stop_a_daemon_that_needs_none(entry_points):
    entry_points.write_text("[serfd.plugins]\nno equals sign\n")
    assert unused_packages(Config()) == []
