"""`make test-release`, with a small release of its own."""

import os
import subprocess
import sys

import pytest

from tests.releases.sources import ROOT

pytestmark = pytest.mark.slow

HELPER = """
from serfd.agent.old_place import LIMIT, Mailbox, Vanished
from serfd.old_package import stop_deadline

class Derived(Vanished):
    kinds: Vanished | None = Vanished(1).kind
"""
TESTS = """
import pytest
from tests.helper import LIMIT, Derived, Mailbox, Vanished, stop_deadline

def test_moved():
    assert len(Mailbox()) == 0 < stop_deadline.EXIT_TIME * LIMIT

def test_patched(monkeypatch):
    monkeypatch.setattr("serfd.stop_deadline.EXIT_TIME", 0)
    assert stop_deadline.EXIT_TIME == 0

def test_attribute():
    assert Mailbox()._old_size() == 0

def test_namesake():
    from serfd.agent.old_place import EXIT_TIME
    assert EXIT_TIME > 0

def test_gone():
    Vanished()

def test_derived():
    Derived()

def test_public():
    from serfd.hooks import Mailbox

@pytest.mark.parametrize("case", [1, 2])
def test_listed(case):
    assert False

def test_listed_not():
    pass
"""
MOVED = """
"serfd.agent.old_place" = "serfd.agent.mailbox"
"serfd.agent.old_place.LIMIT" = "serfd.daemon.stop_deadline.EXIT_TIME"
"serfd.agent.old_place.Mailbox._old_size" = "__len__"
"serfd.old_package" = "serfd.daemon"
"serfd.stop_deadline" = "serfd.daemon.stop_deadline"
"""
LEFT_OUT = """
[wrong_result]
"tests/test_old.py::test_listed" = "expects 1; harm: requests fail"
[uses_internals]
"tests/test_old.py::test_typo" = "why"
"tests/test_internals.py" = "why"
"""


@pytest.fixture
def run(tmp_path):
    (tmp_path / "conftest.py").symlink_to(ROOT / "tests/releases/borrowed_tests.py")
    (tmp_path / "left_out.toml").write_text(LEFT_OUT)
    (tmp_path / "moved.toml").write_text(MOVED)
    (tmp_path / "tests").mkdir()
    files = {"__init__": "", "helper": HELPER, "test_old": TESTS, "test_internals": "1 / 0"}
    for name, text in files.items():
        (tmp_path / f"tests/{name}.py").write_text(text)

    def run(*options):
        return subprocess.run(
            [sys.executable, "-m", "pytest", "-rA", "--tb=line", *options],
            cwd=tmp_path, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True,
            env=os.environ | {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"},
        ).stdout  # fmt: skip

    return run


def test_only_the_use_of_a_lost_name_fails_and_an_entry_that_matches_no_test(run):
    output = run()
    results = [line.split()[:2] for line in output.splitlines() if line[:6] in ("PASSED", "FAILED")]
    assert {name.partition("::")[2]: result for result, name in results} == {
        "test_moved": "PASSED", "test_listed_not": "PASSED", "test_gone": "FAILED",
        "test_derived": "FAILED", "test_public": "FAILED", "left_out": "FAILED",
        "test_patched": "PASSED", "test_attribute": "PASSED", "test_namesake": "FAILED",
    }, output  # fmt: skip
    assert "nothing matches tests/test_old.py::test_typo\n" in output


def test_an_entry_that_matches_no_file_is_an_error(run, tmp_path):
    (tmp_path / "tests/test_internals.py").unlink()
    assert "ERROR: left_out.toml: nothing matches tests/test_internals.py" in run()


def test_the_entries_of_an_ignored_file_need_not_match(run, tmp_path):
    (tmp_path / "tests/test_chosen.py").write_text("def test_chosen(): pass")
    assert "= 1 passed in " in run("--ignore=tests/test_old.py")


def test_a_move_to_a_name_that_does_not_exist_is_an_error(run, tmp_path):
    (tmp_path / "moved.toml").write_text('"serfd.old" = "serfd.agent.typo"')
    assert "ERROR: moved.toml: today's code has no serfd.agent.typo" in run()


def test_a_wrong_result_is_left_out_only_with_the_harm_that_it_did(run, tmp_path):
    (tmp_path / "left_out.toml").write_text(LEFT_OUT.replace("; harm: requests fail", ""))
    assert "does not say how the result of tests/test_old.py::test_listed harmed a user" in run()


def test_another_serfd_is_refused(run, tmp_path):
    (tmp_path / "serfd").mkdir()
    (tmp_path / "serfd/__init__.py").touch()
    (tmp_path / "serfd/package_files.py").write_text("bundled_plugins = lambda: 'plugins'")
    assert f"ERROR: the tests would use {tmp_path}/serfd/package_files.py" in run()
