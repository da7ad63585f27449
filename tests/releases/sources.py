"""The files of each release, from git."""

import subprocess
from pathlib import Path

import pytest

from tests.programs import unavailable

ROOT = Path(__file__).absolute().parents[2]
COMMITS = {
    "0.1.0": "25cac00",
    "0.2.0": "1514534",
    "0.3.0": "b4647b7",
    "0.4.0": "1c5f72d9",
    "0.5.0": "5657c834",
    "0.6.0": "673aac37",
    "0.7.0": "bf87fccc",
    "0.8.0": "4f392a8e",
    "0.9.0": "c5207f57",
    "0.10.0": "e3d93521",
    "0.11.0": "393ac61b",
    "0.12.0": "1c453f8f",
    "0.13.0": "b923913b",
    "0.14.0": "8f2209c6",
    "0.15.0": "123bf531",
}
LAST = list(COMMITS)[-1]
"""The version of the last release."""


def extract(commit, folder, *paths):
    """Put these paths of a commit, or all, into a folder. Raises LookupError."""
    try:
        archive = subprocess.run(["git", "archive", commit, *paths], cwd=ROOT, capture_output=True)
    except FileNotFoundError:
        raise LookupError(f"git is needed to get the commit {commit}") from None
    if archive.returncode != 0:
        raise LookupError(f"git does not have {commit}: {archive.stderr.decode().strip()}")
    folder.mkdir(parents=True, exist_ok=True)
    subprocess.run(["tar", "--extract"], input=archive.stdout, cwd=folder, check=True)


def code_of(version, folder):
    """Put a release's code into a folder, and return that.

    Without git's history the test is skipped, or fails if it must run.
    """
    try:
        extract(COMMITS[version], folder, "serfd", "plugins")
    except LookupError as error:
        unavailable(f"{error}; a shallow clone needs `git fetch --unshallow`")
    return folder


@pytest.fixture
def old_code(tmp_path):
    """The folder with the code of 0.3.0, the last release without drains and moves."""
    return code_of("0.3.0", tmp_path / "0.3.0")
