"""Ansible uses serfd's members as its inventory, with the script of docs/guides/ansible.md."""

import json
import os
import re
from pathlib import Path

import pytest

from tests.end_to_end.processes import LOCAL, SERFCTL, all_see, run
from tests.programs import require

pytestmark = pytest.mark.interop("ansible")

PAGE = (Path(__file__).parents[2] / "docs/guides/ansible.md").read_text()


@pytest.fixture
def ansible(agents, tmp_path):
    """A function that runs one of Ansible's programs; one tag of a member is a template."""
    marker = tmp_path / "evaluated"
    attack = f"-tag=role={{{{ lookup('pipe', 'touch {marker}') }}}}"
    cluster = agents.cluster(
        {"web1": "serfd", "evil": "serfd", "localhost": "serfd"},
        LOCAL,
        options_of={"web1": ["-tag=role=web", "-tag=ssh_port=2222"], "evil": [attack]},
    )
    all_see([cluster["web1"]], web1="alive", evil="alive", localhost="alive")
    found = re.search(r"^```sh\n(#!/bin/sh\n.*?)^```$", PAGE, re.DOTALL | re.MULTILINE)
    assert found is not None
    script = tmp_path / "serf.sh"
    script.write_text(found[1])
    script.chmod(0o755)
    environment = {
        "ANSIBLE_HOME": str(tmp_path / "home"),
        "ANSIBLE_LOCAL_TEMP": str(tmp_path / "home"),
        "ANSIBLE_REMOTE_TEMP": str(tmp_path / "home"),
        "ANSIBLE_PYTHON_INTERPRETER": "/usr/bin/python3",
        "ANSIBLE_NOCOLOR": "1",
        "LC_ALL": "C.UTF-8",
        "PATH": f"{Path(SERFCTL).parent}:{os.environ['PATH']}",
        "SERF_RPC_ADDR": cluster["web1"].rpc_addr,
    }

    def ansible(program, *argv):
        done = run(require(program), "-i", str(script), *argv, env=environment)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    yield ansible
    assert not marker.exists()


def test_ansible_finds_groups_and_variables_and_evaluates_no_tag(ansible):
    found = json.loads(ansible("ansible-inventory", "--list"))
    assert found["serf"]["hosts"] == ["evil", "web1"]
    assert found["tag_role_web"]["hosts"] == ["web1"]
    assert found["_meta"]["hostvars"]["web1"]["ansible_host"] == "127.0.0.1"
    shown = ansible(
        "ansible", "serf", "-c", "local", "-m", "debug", "-a", "msg={{ serf_tags.role }}"
    )
    assert '"msg": "web"' in shown
    assert "\"msg\": \"{{ lookup('pipe', 'touch " in shown


def test_group_variables_can_use_tags(ansible, tmp_path):
    (text,) = re.findall(r"^```yaml\n(.*?)^```$", PAGE, re.DOTALL | re.MULTILINE)
    path = tmp_path / text.partition("\n")[0].removeprefix("# ")
    path.parent.mkdir()
    path.write_text(text)
    message = "msg={{ inventory_hostname }}={{ ansible_user }}:{{ ansible_port }}"
    shown = ansible("ansible", "serf", "-c", "local", "-m", "debug", "-a", message)
    assert sorted(re.findall(r'"msg": "(.*)"', shown)) == ["evil=deploy:22", "web1=deploy:2222"]


def test_ansible_runs_modules_on_the_members(ansible):
    shown = ansible("ansible", "serf", "-c", "local", "-m", "ping")
    assert sorted(re.findall(r"^(\w+) \| SUCCESS", shown, re.MULTILINE)) == ["evil", "web1"]
