"""[from_env] and [from_file] with the variables and the credentials of a real unit."""

import json
import tomllib

import pytest

from tests.systemd.guides import KEY, Hosts, follow, hosts
from tests.systemd.machines import PROGRAMS, Machine

__all__ = ["hosts"]

pytestmark = pytest.mark.interop(*PROGRAMS)

AS_NOBODY = "setpriv --reuid 65534 --regid 65534 --clear-groups"
CHECK = "serfd --config-dir /etc/serfd --check"
UNIT = r"""[Service]
Environment="A=two words" "B=$x `y` \"z\" \\ it's" C=overridden "D=a\tb\nc" E=é
EnvironmentFile=/etc/default/site
EnvironmentFile=-/etc/default/absent
"""
ENVIRONMENT_FILE = r"""# C=a comment
C = from "the" file
;F=another
F='single \n
G=inside'
H="double \" \$ \\ \n \
continued" 'joined'
I=bare\ \x\
continued
"""


def test_the_manuals_credential_keeps_what_init_has_set_up(hosts: Hosts) -> None:
    host = hosts["host1"]
    host.write("/etc/serfd/cluster.key", f"{KEY}\n")  # as `init` does on the first host
    try:
        follow("start/systemd.md", hosts, start="## Credentials")
        host.until("[ $(serfctl members -status alive | wc -l) = 3 ]")
        host.run("serfctl members | grep 'host1 .*10.9.0.1:7946 .*role=web'")
        assert f"{KEY}  [3/3]" in host.run("serfctl keys -list")
        assert "Use sudo" in host.fails(f"{AS_NOBODY} serfctl keys -list")
        assert host.run(f"grep -rlF {KEY} /etc/serfd") == "/etc/serfd/cluster.key\n"
        assert "The configuration is good" in host.run(CHECK)
        host.write("/etc/serfd/pool.toml", 'from_env.tags.pool = "ROLE"')
        host.run("systemctl reload serfd")
        host.until("serfctl members | grep pool=web")
        assert KEY not in host.log()
        assert "can be read by" not in host.log()
    finally:
        host.run("rm -rf /etc/credstore /etc/systemd/system/serfd.service.d/credentials.conf")


def test_a_check_in_a_shell_has_the_units_variables_and_a_reload_the_daemons(one: Machine) -> None:
    one.write("/etc/default/site", ENVIRONMENT_FILE)
    names = "".join(f'{name} = "{name}?"\n' for name in "ABCDEFGHI")
    one.configure(f"[from_env.tags]\n{names}", unit=UNIT)
    one.run("systemctl start serfd")
    [member] = json.loads(one.run("serfctl members -format json"))["members"]
    printed = tomllib.loads(one.run("serfd --config-dir /etc/serfd --print-config"))
    assert sorted(member["tags"]) == list("ABCDEFHI")
    assert printed["tags"] == member["tags"]

    one.write("/etc/default/site", "LATE=yes\n")
    one.write("/etc/serfd/serfd.toml", f'bind = "{one.address}"\nfrom_env.tags.late = "LATE"')
    one.run(CHECK)
    one.fails("systemctl reload serfd")
    one.until("serfctl status | grep 'the last reload has failed: .*serfd.toml:2: .*LATE is unset'")
    one.run("systemctl restart serfd; serfctl members | grep late=yes")
