"""Scripts run on while the service restarts, so its private /tmp must outlast that."""

import pytest

from tests.systemd.machines import PROGRAMS, Machine
from tests.systemd.units import keeps_temporary_files

pytestmark = pytest.mark.interop(*PROGRAMS)


@pytest.mark.parametrize(
    "command",
    [
        "systemctl restart serfd",
        "systemctl kill --kill-whom=main --signal=KILL serfd",
        "systemctl stop serfd; systemctl daemon-reload; systemctl start serfd",
    ],
)
def test_a_script_keeps_its_temporary_files(one: Machine, command: str) -> None:
    one.configure("")
    one.run("systemctl start serfd")
    keeps_temporary_files(one, command)


def test_a_drop_in_still_shows_the_hosts_tmp(one: Machine) -> None:
    look = 'event_handlers = ["user:look=test -e /tmp/of-the-host"]'
    one.configure(look, unit="[Service]\nPrivateTmp=no\nReadWritePaths=/tmp /var/tmp\n")
    one.run("touch /tmp/of-the-host; systemctl start serfd; serfctl event -wait look")
    one.configure(look)
    one.run("systemctl restart serfd")
    one.fails("serfctl event -wait look")
