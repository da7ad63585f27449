"""`serfctl plugin new`: the tests of the new plugin pass, and find bugs."""

import shlex
import subprocess
import sys
from pathlib import Path

import pytest
import tomli


def pytest_of(folder: Path) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider"]
    return subprocess.run(command, cwd=folder, capture_output=True, text=True, check=False)


@pytest.mark.parametrize("name", ["notes", "my-plugin", "3_plugins"])
def test_a_new_plugin_has_two_files_and_the_next_steps_are_printed(run, tmp_path, name):
    code, out, err = run("plugin", "new", "-dir", str(tmp_path), name)
    files = [tmp_path / f"{name}.py", tmp_path / f"test_{name}.py"]
    assert (code, err) == (0, "")
    assert sorted(tmp_path.iterdir()) == files
    assert out.startswith(f"Wrote {files[0]} and {files[1]}.\n")
    assert f"\n    {sys.executable} -m pip install pytest\n" in out
    assert f"\n    {sys.executable} -m pytest {files[1]}\n" in out
    assert f'\n    plugin_dirs = ["{tmp_path}"]\n\n    [plugins.{name}]\n' in out
    assert "@NAME" not in out + "".join(file.read_text() for file in files)


@pytest.mark.parametrize("name", ["my plugins", 'a "b" \\ $c', "@NAME@ {name}"])
def test_the_next_steps_can_be_pasted_whatever_the_folder_is_called(run, tmp_path, name):
    folder = tmp_path / name
    _, out, _ = run("plugin", "new", "-dir", str(folder), "notes")
    trial, _, tests, *settings = (line for line in out.splitlines() if line.startswith(" "))
    assert shlex.split(trial)[-1] == str(folder / "notes.py")
    assert shlex.split(tests)[-1] == str(folder / "test_notes.py")
    assert tomli.loads("\n".join(settings))["plugin_dirs"] == [str(folder)]


@pytest.mark.slow
@pytest.mark.parametrize("name", ["notes", "my-plugin", "3_plugins"])
def test_the_tests_of_a_new_plugin_pass(run, tmp_path, name):
    run("plugin", "new", "-dir", str(tmp_path), name)
    done = pytest_of(tmp_path)
    assert (done.returncode, "4 passed" in done.stdout) == (0, True), done.stdout


@pytest.mark.slow
@pytest.mark.parametrize(
    ("right", "wrong"),
    [
        ("missing_members()", "members()"),
        ("event.text", "event.payload"),
        ("failed[: settings.names_max]", "failed"),
        ('if query.name != "notes"', "if False"),
        ("in members:", "in member:"),
    ],
)
def test_the_tests_of_a_new_plugin_find_bugs(run, tmp_path, right, wrong):
    run("plugin", "new", "notes", "-dir", str(tmp_path))
    plugin = tmp_path / "notes.py"
    text = plugin.read_text()
    assert right in text
    plugin.write_text(text.replace(right, wrong))
    done = pytest_of(tmp_path)
    assert done.returncode == 1
    assert "failed" in done.stdout


def test_files_are_written_to_the_working_directory_by_default(run, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    code, out, _ = run("plugin", "new", "notes")
    assert code == 0
    assert out.startswith("Wrote notes.py and test_notes.py.\n")
    assert f'plugin_dirs = ["{tmp_path}"]' in out
    assert {path.name for path in tmp_path.iterdir()} == {"notes.py", "test_notes.py"}


@pytest.mark.parametrize("there", ["notes.py", "test_notes.py"])
def test_existing_files_are_not_overwritten_and_nothing_is_written(run, tmp_path, there):
    (tmp_path / there).write_text("mine")
    code, out, err = run("plugin", "new", "-dir", str(tmp_path), "notes")
    assert (code, out) == (1, "")
    assert err == f"{tmp_path / there} already exists; nothing was written\n"
    assert [path.read_text() for path in tmp_path.iterdir()] == ["mine"]


@pytest.mark.parametrize("name", ["../notes", "no tes", "nötes", "", "a.b"])
def test_an_invalid_plugin_name_is_refused(run, tmp_path, name):
    code, out, err = run("plugin", "new", "-dir", str(tmp_path), name)
    assert (code, out) == (1, "")
    assert err == f"{name!r} is not a valid plugin name: expected letters, digits, '_' and '-'\n"
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize("argv", ["plugin", "plugin new", "plugin new a b"])
def test_invalid_arguments_print_the_help(run, argv):
    code, out, err = run(*argv.split())
    assert (code, out) == (1, "")
    assert err.startswith("new and a name must be specified.\n\nUsage: serfctl plugin")


def test_a_missing_directory_is_created(run, tmp_path):
    missing = tmp_path / "etc" / "plugins"
    assert run("plugin", "new", "-dir", str(missing), "notes")[0] == 0
    assert {path.name for path in missing.iterdir()} == {"notes.py", "test_notes.py"}


def test_a_directory_that_cannot_be_created_is_reported(run, tmp_path):
    (tmp_path / "file").touch()
    code, _, err = run("plugin", "new", "-dir", f"{tmp_path}/file/plugins", "notes")
    assert (code, err) == (1, f"Cannot create {tmp_path}/file/plugins: Not a directory\n")


def test_a_file_that_cannot_be_written_is_reported(run, tmp_path):
    name = "n" * 300
    code, _, err = run("plugin", "new", "-dir", str(tmp_path), name)
    assert (code, err) == (1, f"Cannot write {tmp_path}/{name}.py: File name too long\n")


def test_an_unknown_action_is_named(run):
    code, out, err = run("plugin", "test", "notes.py")
    assert (code, out) == (1, "")
    assert err.startswith("The action 'test' is unknown; use new, try, ")
