"""The README from its first command to its last, in one shell on a machine with systemd."""

from contextlib import closing
from pathlib import Path

import pytest

from tests.system.pages import blocks
from tests.system.shell import Shell
from tests.systemd.machines import BOOT_LIMIT, PROGRAMS, booted

pytestmark = pytest.mark.interop(*PROGRAMS, "make")

# The clone is in a home directory, which the service cannot read.
PREPARE = """
mkdir ~/serfd
cp -r Makefile pyproject.toml README.md LICENSE conf packaging plugins serfd ~/serfd

# What the commands take from PyPI, which the machine cannot reach.
python3 -m venv /srv/pip
/srv/pip/bin/pip download --quiet --dest /srv/wheels "$HOME/serfd[patterns]" hatchling editables
"""


def test_a_newcomer_gets_from_the_clone_to_a_service(can_boot: None, tmp_path: Path) -> None:
    make, *steps = blocks("../README.md")
    make_run, members = make.text.partition("#")[0], ".venv/bin/serfctl members"
    with (
        booted(tmp_path, PREPARE, count=1) as [machine],
        closing(Shell(machine.prefix(), tmp_path / "screen")) as shell,
    ):
        shell.type("cd ~/serfd; export PIP_NO_INDEX=1 PIP_FIND_LINKS=/srv/wheels")
        shell.type(f"{make_run} &")
        shell.type(f"while kill -0 $! && ! {members}; do sleep 1; done", limit=BOOT_LIMIT)
        shell.type(f"{members} && kill -INT %1 && wait")  # Ctrl-C
        for step in steps:
            shell.follow(step, limit=BOOT_LIMIT)
        assert machine.run("systemctl is-enabled serfd") == "enabled\n"
        assert machine.run("ps -o user= -p $(systemctl show -P MainPID serfd)") == "serfd\n"
        machine.run("serfctl status -all -strict")
