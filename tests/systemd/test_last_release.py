"""The plugins of the last release's manual run unchanged under the unit."""

import pytest

from tests.releases import printed_plugins as printed
from tests.systemd.conftest import installation
from tests.systemd.machines import PROGRAMS, booted
from tests.systemd.units import add_units

pytestmark = pytest.mark.interop(*PROGRAMS)

FOLDER = "/var/lib/serfd"
LIBRARIES = "/opt/serfd/bin/pip install --quiet httpx pyyaml\n"
UNITS = {
    "scheduler.service": "[Service]\nExecStart=sleep infinity\n",
    "backup.timer": "[Timer]\nOnActiveSec=1d\nUnit=scheduler.service\n",
}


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
