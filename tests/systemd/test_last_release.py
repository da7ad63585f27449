"""What users of the last release have under the unit: its manual's plugins, an installation."""

import re
import subprocess

import pytest

from serfd import __version__
from tests.ctl.wheels import greeting
from tests.releases import printed_plugins as printed
from tests.releases.sources import LAST, LAST_COMMIT
from tests.systemd.conftest import installation
from tests.systemd.guides import OFFLINE
from tests.systemd.machines import BOOT_LIMIT, PROGRAMS, SOURCE, Machine, booted
from tests.systemd.units import add_units, documented, keeps_temporary_files, quoted

pytestmark = pytest.mark.interop(*PROGRAMS)

FOLDER = "/var/lib/serfd"
LIBRARIES = "/opt/serfd/bin/pip install --quiet httpx\n"
UNITS = {
    "scheduler.service": "[Service]\nExecStart=sleep infinity\n",
    "backup.timer": "[Timer]\nOnActiveSec=1d\nUnit=scheduler.service\n",
}
FILES = SOURCE / "build/last-release"
SOURCES = f"""
cp -r {FILES}/wheels /srv
mkdir /srv/last /srv/this
cp -r pyproject.toml README.md LICENSE conf packaging plugins serfd /srv/this
tar -xf {FILES}/source.tar -C /srv/last
python3.15 -m venv /srv/collector
/srv/collector/bin/pip download --quiet --dest /srv/wheels /srv/this hatchling
/srv/collector/bin/pip download --quiet --dest /srv/wheels /srv/last
cd /srv/last
"""
"""Comes before the installation. The wheels are for the upgrade, which cannot reach PyPI."""
PLUGIN = "--find-links /srv/wheels serfd-greeting"
IN_USE = f"""
bootstrap = true
state_dir = "{FOLDER}"

[plugins.greeting]

[plugins.owner.things.database]
gained = "echo started >> {FOLDER}/database.log"
lost = "echo stopped >> {FOLDER}/database.log"
"""


def test_the_printed_plugins_work_and_survive_a_reload(can_boot, tmp_path):
    files, start = installation()
    with booted(tmp_path, files + LIBRARIES, count=2) as (one, two):
        for machine in one, two:
            machine.run(f"{start}\nsystemctl stop serfd")
        plugins = printed.drop_ins()
        for name, code in plugins.items():
            one.write(f"/etc/serfd/plugins.d/{name}.py", code)
        for name in printed.PROGRAMS:
            one.write(f"/usr/local/bin/{name}", printed.PROGRAM)
            one.run(f"chmod 755 /usr/local/bin/{name}")
        one.write(f"{FOLDER}/key.pub", printed.KEY)
        one.write("/srv/server.py", printed.SERVER)
        one.run(f"systemd-run --working-directory={FOLDER} python3 /srv/server.py 8000")
        add_units(one, UNITS)
        settings = 'drop_in_dir = "plugins.d"\nprofile = "local"\ntags.port = "81"\n'
        one.configure(settings + printed.tables(FOLDER))
        two.configure(f'retry_join = ["{one.address}"]\nprofile = "local"\ntags.port = "82"\n')

        for machine in one, two:
            machine.run("systemctl start serfd")
        one.run(f"cd {FOLDER}\n{printed.TOGETHER}")
        one.run("sed -i '$a # edited' /etc/serfd/plugins.d/p*.py")
        assert one.run("serfctl reload").count("Reload complete") == 1
        two.run("systemctl kill --signal=STOP serfd")
        one.run(f"cd {FOLDER}\n{printed.AFTER_A_FAILURE}")
        one.run(f"systemctl stop serfd; ls {FOLDER}/*/stopped-at")
        printed.check_log(one.run("journalctl --sync; journalctl --output cat --unit serfd"))


def replace_the_daemon(machine: Machine, commands: str, version: str) -> None:
    """Run commands that restart serfd. The old one must stop cleanly, and the new one take over."""
    old_run = machine.run("systemctl show -P InvocationID serfd").strip()
    machine.run(f": > {FOLDER}/database.log")
    machine.run(commands, limit=BOOT_LIMIT)
    assert f"serfd {version} running!" in machine.log()
    assert version in machine.run("serfd --version")
    wait_until_it_works(machine)
    assert machine.run(f"head -1 {FOLDER}/database.log") == "stopped\n"
    old_log = machine.run(f"journalctl _SYSTEMD_INVOCATION_ID={old_run} + INVOCATION_ID={old_run}")
    assert "Deactivated successfully" in old_log
    assert not re.search("Traceback|ImportError|ModuleNotFoundError", old_log), old_log


def wait_until_it_works(machine: Machine) -> None:
    machine.until("serfctl query -timeout 2s greeting | grep ': 1 hello$'")
    machine.until(f"tail -1 {FOLDER}/database.log | grep -x started")
    machine.run("serfctl status -all")


def test_an_installation_with_pip_is_upgraded_and_can_go_back(can_boot, tmp_path):
    greeting(FILES / "wheels", "1", "hello")
    archive = ["git", "archive", "--output", FILES / "source.tar", LAST_COMMIT]
    subprocess.run(archive, cwd=SOURCE, check=True)
    page = ["git", "show", f"{LAST_COMMIT}:docs/start/install.md"]
    files, start = installation(subprocess.check_output(page, cwd=SOURCE, text=True))
    add_plugin = f"/opt/serfd/bin/pip install --no-index {PLUGIN}"
    with booted(tmp_path, SOURCES + files + add_plugin, count=1) as [one]:
        one.configure(IN_USE)
        one.run(start)
        assert f"serfd {LAST} running!" in one.log()
        wait_until_it_works(one)

        in_place = documented("upgrading.md", "sh", "/opt/serfd/bin/pip")
        replace_the_daemon(one, f"{OFFLINE}cd /srv/this\n{in_place}", __version__)
        keeps_temporary_files(one, "systemctl restart serfd")
        back = in_place.replace(quoted("upgrading.md", "serfd --install-units &&"), "")
        replace_the_daemon(one, f"{OFFLINE}cd /srv/last\n{back}", LAST)

        # A script that runs during the upgrade from the last release's unit keeps its files too.
        one.run("systemctl stop serfd serfd-tmp; rm /etc/systemd/system/serfd-tmp.service")
        one.run("serfd --print-unit > /etc/systemd/system/serfd.service")
        one.run("systemctl daemon-reload; systemctl start serfd")
        keeps_temporary_files(one, f"{OFFLINE}cd /srv/this\n{in_place}")
