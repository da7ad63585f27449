"""The README from its first command to its last, and how to remove or replace what it installs.

The machine is a minimal Debian with systemd, and has only Python and the README's packages.
"""

import os
import re
import subprocess
import sys
import tomllib
from collections.abc import Iterator
from contextlib import closing
from itertools import takewhile
from pathlib import Path

import pytest

from tests.end_to_end.pages import blocks
from tests.end_to_end.shell import Shell
from tests.systemd.machines import BOOT_LIMIT, SOURCE, Machine, booted, fresh_debian

pytestmark = pytest.mark.interop("ip", "systemd-nspawn", "debootstrap")

WHEELS = SOURCE / "build/readme-wheels"
[PACKAGES] = re.findall(r"`apt-get install (.*?)`", (SOURCE / "README.md").read_text())
# The clone is in a home directory, which the service cannot read.
PREPARE = f"""
export DEBIAN_FRONTEND=noninteractive
apt-get install --yes --no-install-recommends {PACKAGES}
apt-get install --yes ca-certificates  # as on any host that reaches PyPI; the package recommends it
mkdir ~/serfd
cp -r Makefile pyproject.toml README.md LICENSE conf packaging plugins serfd ~/serfd
cp -r {WHEELS} /srv/wheels
"""


def download_wheels() -> None:
    """Fetch what the commands take from PyPI, which the machine cannot reach."""
    project = tomllib.loads((SOURCE / "pyproject.toml").read_text())["project"]
    needed = [*project["dependencies"], *project["optional-dependencies"]["patterns"]]
    pip = [sys.executable, "-m", "pip", "download", "--quiet", "--dest", WHEELS]
    subprocess.run([*pip, "--only-binary=:all:", *needed, "hatchling", "editables"], check=True)


def installing(words: str) -> str:
    """Return the block of docs/start/install.md that contains these words."""
    [text] = (block.text for block in blocks("start/install.md") if words in block.text)
    return text


@pytest.fixture
def machine(can_boot: None, tmp_path: Path) -> Iterator[Machine]:
    """A machine on which a newcomer has followed the README and a guide's start, in one shell."""
    make, *steps = blocks("../README.md")
    steps += takewhile(
        lambda it: "## A provider" not in it.before, blocks("guides/keep-in-step.md")
    )
    make_run, members = make.text.partition("#")[0], ".venv/bin/serfctl members"
    download_wheels()
    package = f"cp {os.environ['SERFD_DEB']} /srv" if "SERFD_DEB" in os.environ else ""
    with booted(tmp_path, PREPARE + package, root=fresh_debian(), count=1) as [machine]:
        with closing(Shell(machine.prefix(), tmp_path / "screen")) as shell:
            shell.type("cd ~/serfd; export PIP_NO_INDEX=1 PIP_FIND_LINKS=/srv/wheels")
            shell.type(f"{make_run} &")
            shell.type(f"while kill -0 $! && ! {members}; do sleep 1; done", limit=BOOT_LIMIT)
            shell.type(f"{members} && kill -INT %1 && wait")  # Ctrl-C
            for step in steps:
                shell.follow(step, limit=BOOT_LIMIT)
        yield machine


def the_script_runs_when_a_member_fails(machine: Machine) -> None:
    assert "the handler" not in machine.log()
    assert "the handler" not in machine.run("serfd --check --config-dir /etc/serfd")
    machine.run("systemd-run --unit web2 serfd --config ~/serfd/web2.toml")
    machine.until("serfctl members | grep 'web2.*alive'")
    machine.run("systemctl kill --signal=KILL web2")
    machine.until("grep -x web2 /var/lib/serfd/failed.txt")


def common_mistakes_get_their_remedy(machine: Machine) -> None:
    in_home = machine.run("realpath ~/serfd/note.sh").strip()
    handlers = [f"member-failed={path}" for path in ("./note.sh", "/tmp/note.sh", in_home)]
    machine.run("install ~/serfd/note.sh /tmp")
    machine.write("/etc/serfd/more.toml", f"event_handlers = {[*handlers, 'user=>/srv/a']}")
    relative = "does not exist as /var/lib/serfd/note.sh"
    assert relative in machine.run("cd ~/serfd; serfd --check --config-dir /etc/serfd")
    machine.run("systemctl reload serfd")
    machine.until("journalctl -u serfd | grep 'tmp/note.sh.*unit hides it'")
    machine.until(f"journalctl -u serfd | grep '{in_home}.*home directory that serfd cannot enter'")
    assert "/root is closed to the user serfd" in machine.run("serfctl permissions")
    assert relative in machine.log()
    machine.until("serfctl event write && serfctl deliveries | grep 'set run_as.*Read-only'")

    machine.run("chmod 600 /etc/serfd/more.toml")
    machine.fails("systemctl reload serfd")
    machine.until("journalctl -u serfd | grep 'for the user serfd.*mode of /etc/serfd/more.toml'")
    [remedy] = re.findall("run `(chgrp .*)`", machine.run("serfctl permissions"))
    machine.run(f"{remedy}; systemctl reload serfd")


def test_a_newcomer_gets_from_the_clone_to_a_service_and_can_remove_it(machine: Machine) -> None:
    machine.fails("test -e /bin/kill")
    assert machine.run("systemctl is-enabled serfd") == "enabled\n"
    assert machine.run("stat -c %U /proc/$(systemctl show -P MainPID serfd)") == "serfd\n"
    machine.run("serfctl status -all -strict")
    # The README says where a plugin may write.
    in_service = "nsenter --mount --target $(systemctl show -P MainPID serfd)"
    machine.run(f"{in_service} touch /var/lib/serfd/mine /tmp/mine")
    machine.fails(f"{in_service} touch /srv/mine")
    machine.fails("test -e /tmp/mine")
    assert machine.run("stat -c '%a %U' /var/lib/serfd/roster.txt") == "600 serfd\n"
    machine.run("test -s /var/lib/serfd/web1.snapshot")
    # git and ssh look for their settings in the home that the user database names.
    machine.run("touch ~serfd/.gitconfig")
    machine.run(f"{in_service} test -e ~serfd/.gitconfig")

    the_script_runs_when_a_member_fails(machine)
    common_mistakes_get_their_remedy(machine)

    machine.run(installing("systemctl disable") + installing("rm -rf /etc/serfd"))
    assert machine.run("find /etc /opt /run /usr/bin /var/lib -name 'serf*'") == ""
    # The user may own files elsewhere, so its uid must not become free.
    machine.run("getent passwd serfd; getent group serfd")


@pytest.mark.skipif("SERFD_DEB" not in os.environ, reason="needs the package: make test-deb")
def test_the_package_takes_over_the_configuration_and_the_data(machine: Machine) -> None:
    machine.run("systemctl enable --now serfd-drain; serfctl maint -enable")
    machine.run(installing("systemctl disable"))
    machine.run(f"cd /srv; {installing('apt install')}", limit=BOOT_LIMIT)
    assert machine.run("systemctl is-enabled serfd") == "enabled\n"
    assert not machine.run("systemctl show -P FragmentPath serfd").startswith("/etc")
    machine.run("serfctl members | grep 'web1.*health=maint'; serfctl maint -disable")
    machine.run("rm /var/lib/serfd/roster.txt; systemctl restart serfd; systemctl reload serfd")
    machine.until("grep web1 /var/lib/serfd/roster.txt")
    machine.run("systemctl enable --now serfd-drain")
