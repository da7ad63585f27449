"""Run a release's tests of public behaviour against today's code: `make test-release`.

    .venv/bin/python -m tests.releases.last_release COMMIT [arguments of pytest]

The release's tests, helpers, manual and examples come from git. Its product is replaced by links to
today's, and `borrowed_tests.py` becomes the conftest of that tree.
"""

import os
import shutil
import subprocess
import sys
from pathlib import Path

from tests.releases.sources import ROOT, extract

TREE = ROOT / "build/test-release"
PRODUCT = ["serfd", "plugins", "client", "conf", "packaging"]


def build_tree(commit, tree):
    """Raises LookupError if git does not have the commit."""
    shutil.rmtree(tree, ignore_errors=True)
    extract(commit, tree)
    for name in PRODUCT:
        shutil.rmtree(tree / name)
        (tree / name).symlink_to(ROOT / name)
    here = Path(__file__).absolute().parent
    (tree / "conftest.py").symlink_to(here / "borrowed_tests.py")
    (tree / "left_out.toml").symlink_to(here / "left_out.toml")


def main(commit, *arguments):
    try:
        build_tree(commit, TREE)
    except LookupError as error:
        return str(error)
    # Some of the tests take the code of earlier releases from git.
    git = subprocess.check_output(["git", "rev-parse", "--absolute-git-dir"], cwd=ROOT, text=True)
    environment = os.environ | {"PYTHONHASHSEED": "1", "GIT_DIR": git.strip()}
    pytest = [sys.executable, "-m", "pytest", "--hypothesis-profile", "fast", *arguments]
    return subprocess.run(pytest, cwd=TREE, env=environment).returncode


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
