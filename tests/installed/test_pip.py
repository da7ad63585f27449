"""serfd as pip installs it, outside the checkout. All other tests run an editable installation.

pip takes the libraries from the wheels that `make test-installed` has collected, so these tests
need no network.
"""

import os
import shutil
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from tests.end_to_end.hosts import Host
from tests.end_to_end.pages import DOCS, SAVED, blocks
from tests.end_to_end.readme import follow_the_readme
from tests.programs import require, unavailable

pytestmark = [pytest.mark.daemon, pytest.mark.long]

ROOT = DOCS.parent
WHEELS = Path(sys.prefix, "wheels")
VARIABLES = {
    "PATH": os.environ["PATH"],
    "PIP_CONFIG_FILE": os.devnull,
    "PIP_NO_INDEX": "1",
    "PIP_FIND_LINKS": str(WHEELS),
}


def run(*command, cwd):
    ended = subprocess.run(
        command, cwd=cwd, env=VARIABLES, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
    )
    assert ended.returncode == 0, f"{command}\n{ended.stdout}"
    return ended.stdout


def a_wheel(folder):
    run(sys.executable, "-m", "pip", "wheel", "--no-deps", ROOT, cwd=folder)
    [wheel] = folder.glob("serfd-*.whl")
    return wheel


def a_git_url(folder):
    """Return the URL of a repository with the checkout's files as they are now."""
    git = [require("git"), "-c", "user.name=test", "-c", "user.email=test@serfd.invalid"]
    repository = folder / "repository"
    run(*git, "init", repository, cwd=folder)
    git += [f"--git-dir={repository / '.git'}", "--work-tree=."]
    run(*git, "add", ".", cwd=ROOT)
    run(*git, "commit", "--message=All files", cwd=ROOT)
    return f"git+{repository.as_uri()}"


@pytest.fixture(scope="module", params=[a_wheel, a_git_url])
def programs(request, tmp_path_factory):
    """The folder `bin` of a new environment that has serfd, without extras, and pytest."""
    if not WHEELS.is_dir():
        unavailable("needs the libraries' wheels: make test-installed")
    folder = tmp_path_factory.mktemp("installed")
    source = request.param(folder)
    run(sys.executable, "-m", "venv", "environment", cwd=folder)
    programs = folder / "environment/bin"
    run(programs / "pip", "install", source, "pytest", cwd=folder)
    where = run(programs / "python", "-c", "import serfd; print(serfd.__file__)", cwd=folder)
    assert where.startswith(str(programs.parent))
    yield programs
    shutil.rmtree(folder)


def test_the_readmes_cluster_runs(programs, tmp_path):
    with closing(Host()) as host:
        follow_the_readme(programs.parent, host, tmp_path)


def test_the_tests_of_a_new_plugin_pass(programs, tmp_path):
    run(programs / "serfctl", "plugin", "new", "demo", cwd=tmp_path)
    assert " passed" in run(programs / "pytest", cwd=tmp_path)


def test_the_guides_plugin_passes_its_test(programs, tmp_path):
    for block in blocks("guides/plugins.md"):
        file = SAVED.search(block.before)
        if file and file[1] in ("journal.py", "test_journal.py"):
            (tmp_path / file[1]).write_text(block.text)
    assert "1 passed" in run(programs / "pytest", cwd=tmp_path)


def test_a_users_test_can_import_each_public_module(programs, tmp_path):
    modules = ("hooks", "testing", "aio", "tx", "client", "client.aio", "client.tx")
    imports = "".join(f"    import serfd.{name}\n" for name in modules)
    (tmp_path / "test_imports.py").write_text(f"def test_imports():\n{imports}")
    assert "1 passed" in run(programs / "pytest", cwd=tmp_path)


def test_the_installation_has_each_unit_and_the_example_configuration(programs, tmp_path):
    names = "from serfd.base.package_files import units; print(*units('/usr/bin/serfd', ['run']))"
    installed = run(programs / "python", "-c", names, cwd=tmp_path).split()
    assert sorted(installed) == sorted(os.listdir(ROOT / "packaging/systemd"))
    example = run(programs / "serfd", "--example-config", cwd=tmp_path)
    assert example == (ROOT / "conf/serfd.toml").read_text()
