"""Run a release's tests of public behaviour against today's code: `make test-release`.

    .venv/bin/python -m tests.releases.last_release COMMIT [--changed] [arguments of pytest]

The release's tests, helpers, manual and examples come from git. Its product is replaced by links to
today's, and `borrowed_tests.py` becomes the conftest of that tree. With `--changed`, only the files
that `changed_tests.py` chooses run.
"""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.releases.changed_tests import changed_files
from tests.releases.sources import ROOT, extract

PRODUCT = ["serfd", "plugins", "client", "conf", "packaging"]
MENDED = []
"""The release's test files that today's versions replace, because their set-up was flaky or leaves
a template's path outside the test's folder. Each release empties this list."""
LISTINGS = {
    "docs/plugins/health.md": re.compile(r"^\| `\w+` .*", re.MULTILINE),
    "docs/reference/generated-files.md": re.compile(r"^\| `\w+` .*", re.MULTILINE),
    "docs/reference/plugin-api.md": re.compile(r"^### (?:Member|SerfCluster)\.\w+$", re.MULTILINE),
}
"""Pages in which the tests look for every name that the product has, and how an entry looks.
They gain the entries that today's pages have, or each new setting or method would fail a test."""


def build_tree(commit, tree):
    """Raises LookupError if git does not have the commit."""
    extract(commit, tree)
    for name in PRODUCT:
        shutil.rmtree(tree / name)
        (tree / name).symlink_to(ROOT / name)
    for name in MENDED:
        shutil.copy(ROOT / name, tree / name)
    for name, entry in LISTINGS.items():
        released, today = ((root / name).read_text(encoding="utf-8") for root in (tree, ROOT))
        added = [each for each in entry.findall(today) if each not in released]
        (tree / name).write_text("\n".join([released, *added, ""]), encoding="utf-8")
    here = Path(__file__).absolute().parent
    (tree / "conftest.py").symlink_to(here / "borrowed_tests.py")
    for name in "left_out.toml", "moved.toml":
        (tree / name).symlink_to(here / name)


def main(commit, *arguments):
    """Each run has a tree of its own, since `make test-all` has two at a time."""
    (ROOT / "build").mkdir(exist_ok=True)
    with TemporaryDirectory(prefix="test-release-", dir=ROOT / "build") as folder:
        Path(folder).chmod(0o755)  # or a test's unprivileged child would import today's tests
        return run_tests(commit, Path(folder, "tree"), arguments)


def run_tests(commit, tree, arguments):
    try:
        build_tree(commit, tree)
    except LookupError as error:
        return str(error)
    if "--changed" in arguments:
        arguments = [each for each in arguments if each != "--changed"] + ignore_unchanged(tree)
    # Some of the tests take the code of earlier releases from git.
    git = subprocess.check_output(["git", "rev-parse", "--absolute-git-dir"], cwd=ROOT, text=True)
    environment = os.environ | {"PYTHONHASHSEED": "1", "GIT_DIR": git.strip()}
    limit = ["-o", "faulthandler_timeout=1800", "-o", "faulthandler_exit_on_timeout=true"]
    pytest = [sys.executable, "-m", "pytest", "--hypothesis-profile", "fast", *limit, *arguments]
    return subprocess.run(pytest, cwd=tree, env=environment).returncode


def ignore_unchanged(tree):
    """Return the options with which pytest leaves out the files that today's tests repeat."""
    files = {path.relative_to(tree) for path in tree.glob("tests/**/test_*.py")}
    unchanged = files - changed_files(tree, ROOT).keys()
    print(f"Today's tests repeat {len(unchanged)} of the release's {len(files)} files.", flush=True)
    return [f"--ignore={path}" for path in sorted(unchanged)]


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
