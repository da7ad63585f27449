"""Commands beside a real unit that has credentials."""

from collections.abc import Iterator

import pytest

from tests.systemd.machines import PROGRAMS, Machine

pytestmark = pytest.mark.interop(*PROGRAMS)

UNIT = """[Service]
LoadCredential=more.toml:/etc/credstore/serfd-more
LoadCredential=token
LoadCredentialEncrypted=key:/etc/credstore/serfd-key
Environment=RACK={rack}
"""
SETTINGS = """
from_file.encrypt_key = "/run/credentials/serfd.service/key"
from_file.tags.token = "/run/credentials/serfd.service/token"
from_env.tags.rack = "RACK"
"""


@pytest.fixture
def machine(one: Machine) -> Iterator[Machine]:
    one.write("/etc/credstore/token", "abc")
    one.run("serfctl keygen | systemd-creds encrypt --name=key - /etc/credstore/serfd-key")
    one.write("/etc/credstore/serfd-more", 'snapshot_path = "/srv/more/snapshot"')
    yield one
    one.run("rm -rf /etc/credstore /etc/serfd/more.toml /srv/more")
    one.configure("")  # a unit whose credentials are missing cannot start


def test_permissions_are_granted_while_the_service_is_down(machine: Machine) -> None:
    machine.configure(SETTINGS, unit=UNIT.format(rack="r1"))
    machine.run("ln -s /run/credentials/serfd.service/more.toml /etc/serfd/more.toml")
    assert "/srv/more" in machine.run("serfctl permissions")
    machine.run("serfctl permissions -install; systemctl start serfd")
    machine.until("test -e /srv/more/snapshot")


def test_a_reload_names_a_changed_variable(machine: Machine) -> None:
    machine.configure(SETTINGS, unit=UNIT.format(rack="r1"))
    machine.run("systemctl start serfd; systemctl reload serfd")
    assert "needs a restart" not in machine.log()
    machine.configure(SETTINGS, unit=UNIT.format(rack="r2"))
    machine.run("systemctl reload serfd")
    assert machine.log().count("the variable RACK has changed: needs a restart") == 1
