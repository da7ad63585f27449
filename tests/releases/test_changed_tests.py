"""Which of a release's test files `make test-all` runs."""

import pytest

from tests.releases.changed_tests import changed_files

RELEASE = {
    "conftest.py": """
from tests.clocks import quick
def cluster(): return "three nodes"
def unused_fixture(): pass
""",
    "clocks.py": "@fixture(autouse=True)\ndef quick(): return 'virtual'",
    "helper.py": """
PORT = 7946
def address(): return PORT
def other(): return "other value"
""",
    "plugin.py": "def start(): return 'started'",
    "program.py": "print('running')",
    "golden/ping.bin": "recorded",
    "test_a.py": """
from tests.helper import address
LIMIT = 5  # of a
def test_a(): assert address() > LIMIT
""",
    "test_b.py": "LIMIT = 5\ndef test_b(cluster): assert cluster",
    "test_c.py": "from tests import helper\ndef test_c(): assert helper.other()",
    "test_d.py": "def test_d(): run('-m', 'tests.program', HERE / 'plugin.py', HERE / 'golden')",
}


@pytest.fixture
def chosen(tmp_path):
    def chosen(release, today):
        for tree, files in ("release", release), ("today", today):
            for name, text in files.items():
                path = tmp_path / tree / "tests" / name
                path.parent.mkdir(parents=True, exist_ok=True)
                path.write_text(text)
        found = changed_files(tmp_path / "release", tmp_path / "today")
        return "".join(path.stem.removeprefix("test_") for path in found)

    return chosen


@pytest.mark.parametrize(
    ("old", "new", "files"),
    [
        ("> LIMIT", ">= LIMIT", "a"),
        ("def test_a", "@mark.skip\ndef test_a", "a"),
        ("def test_b(cluster): assert cluster", "", "b"),
        ("5  # of a", "6", "a"),
        ("7946", "7947", "ac"),
        ("other value", "new value", "c"),
        ("three nodes", "two nodes", "b"),
        ("virtual", "real", "abcd"),
        ("started", "begun", "d"),
        ("running", "ready", "d"),
        ("recorded", "edited", "d"),
        ("unused_fixture", "renamed", ""),
        ("# of a", "# a new comment", ""),
        ("def test_a", "import os\ndef test_new(): pass\ndef test_a", ""),
    ],
)
def test_a_change_chooses_the_files_that_depend_on_it(chosen, old, new, files):
    today = {name: text.replace(old, new) for name, text in RELEASE.items()}
    assert today != RELEASE
    assert chosen(RELEASE, today) == files


def test_a_move_chooses_nothing(chosen):
    today = dict(RELEASE)
    today["moved/addresses.py"] = today.pop("helper.py")
    today["moved/test_e.py"] = today.pop("test_a.py").replace("helper", "moved.addresses")
    assert chosen(RELEASE, today) == ""


@pytest.mark.parametrize("path", ["README.md", "docs", "docs/examples/hello.py"])
def test_a_file_always_runs_if_it_reads_the_manual_even_through_a_helper(chosen, path):
    files = RELEASE | {"helper.py": RELEASE["helper.py"].replace("7946", f"ROOT / '{path}'")}
    assert chosen(files, files) == "ac"
