"""[from_env] and [from_file] with the variables and the credentials of a real unit."""

import json
import tomllib

import pytest

from tests.system.pages import SAVED, blocks
from tests.systemd.machines import PROGRAMS, Machine

pytestmark = pytest.mark.interop(*PROGRAMS)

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


def test_the_manuals_example_takes_the_key_from_a_credential(one: Machine) -> None:
    unit, settings, restart = blocks("start/systemd.md")[-3:]
    files = {SAVED.search(block.before)[1]: block.text for block in (unit, settings)}
    one.configure("")
    key = one.run("serfctl keygen").strip()
    one.write("/etc/credstore/serfd-key", f"{key}\n")
    one.run("chmod 600 /etc/credstore/serfd-key")
    try:
        for path, text in files.items():
            one.write(path, text)
        one.run(restart.text)
        assert key in one.run("serfctl keys -list")
        one.run("serfctl members | grep role=web")
        assert "The configuration is good" in one.run(CHECK)
        one.write("/etc/serfd/serfd.toml", f'bind = "{one.address}"\nfrom_env.tags.pool = "ROLE"')
        one.run("systemctl reload serfd")
        one.until("serfctl members | grep pool=web")
        assert key not in one.log()
        assert "can be read by" not in one.log()
    finally:
        one.run(f"rm -r /etc/credstore {' '.join(files)}")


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
