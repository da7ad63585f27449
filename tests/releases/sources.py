"""The code of the last release, from git."""

import subprocess
from pathlib import Path

import pytest

ROOT = Path(__file__).absolute().parents[2]
LAST = "0.18.0"
"""The version of the last release."""
LAST_COMMIT = "bf739884"


def last_release_in(folder):
    """Put the last release's code into a folder, and return that. Fails without git's history."""
    command = ["git", "archive", LAST_COMMIT, "serfd", "plugins"]
    archive = subprocess.run(command, cwd=ROOT, capture_output=True, check=False)
    if archive.returncode != 0:
        why = archive.stderr.decode().strip()
        pytest.fail(f"no code of {LAST}: {why}; a shallow clone needs `git fetch --unshallow`")
    folder.mkdir(parents=True, exist_ok=True)
    subprocess.run(["tar", "--extract"], input=archive.stdout, cwd=folder, check=True)
    return folder
