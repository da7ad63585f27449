"""Follow the steps of a guide on booted machines."""

import re
from collections.abc import Iterator, Sequence
from functools import partial
from itertools import dropwhile

import pytest

from tests.end_to_end.pages import ADDED, COMMAND, SAVED, blocks, comparable, with_status
from tests.end_to_end.processes import LIMIT, until_is
from tests.systemd.machines import Machine
from tests.systemd.units import documented

Hosts = dict[str, Machine]

WHERE = re.compile(r"\b[Oo]n\s+(all\s+three\s+hosts|`host\d`(?:\s+and\s+`host\d`)?)[,:]")
"""How a guide says where its next steps are done."""
DATE = re.compile(r"\d{4}-\d\d-\d\d \d\d:\d\d:\d\d")
WAITING = re.compile(r"^host\d: waiting for .*\n", re.MULTILINE)
"""Lines of a deploy that come or not, depending on how fast the others are."""
OFFLINE = "export PIP_NO_INDEX=1 PIP_FIND_LINKS=/srv/wheels\n"
UNITS = {
    "web": "[Service]\nExecStart=python3 -m http.server --directory /srv/web 8080\n",
    "worker": "[Service]\nExecStart=sleep infinity\n",
}
"""The reader's own programs."""
KEY = "AAECAwQFBgcICQoLDA0ODw=="
PREPARE = f"""
tar -cf /srv/before.tar -C /etc serfd haproxy nginx resolv.conf
rm -r /etc/serfd/*
mkdir -p /srv/web
touch /srv/web/health
echo {KEY} | serfctl init -key-file - -join 10.9.0.1 -join 10.9.0.2
systemctl daemon-reload
"""
RESTORE = """
systemctl stop serfd
systemctl disable --now haproxy nginx serfd-drain
systemctl stop web worker prometheus-alertmanager
cd /etc/systemd/system
rm -rf /etc/serfd web.service worker.service deploy@.service
tar -xf /srv/before.tar -C /etc
serfctl permissions -install
"""


@pytest.fixture
def hosts(one: Machine, two: Machine, three: Machine) -> Iterator[Hosts]:
    """The cluster with which the guides begin. Afterwards, /etc is as other tests expect it."""
    named = {"host1": one, "host2": two, "host3": three}
    for name, machine in named.items():
        for unit, text in UNITS.items():
            machine.write(f"/etc/systemd/system/{unit}.service", text)
        machine.run(PREPARE)
        machine.write("/etc/serfd/name.toml", f'node_name = "{name}"\n')
        machine.run("systemctl start serfd web")
    one.until("[ $(serfctl members -status alive | wc -l) = 3 ]")
    yield named
    for machine in named.values():
        machine.run(RESTORE)


def follow(
    page: str, hosts: Hosts, *, start: str = "", end: str = "\0", on: Sequence[str] = ()
) -> None:
    """Do each step of a guide, on the hosts that its text has named last, or else `on` these.

    The steps before the text `start` are left out, and so are those after the text `end`.
    """
    names = list(on)
    for block in dropwhile(lambda it: start not in it.before, blocks(page)):
        if end in block.before:
            return
        for where in WHERE.findall(block.before):
            names = re.findall(r"host\d", where) or list(hosts)
        assert names, f"{page} does not say where to begin"
        patience = LIMIT + (60 if "for a minute" in block.before else 0)
        text = block.text.replace("10.0.0.", "10.9.0.")
        for host in (hosts[name] for name in names):
            if block.language == "sh":
                host.run(OFFLINE + text)
            elif block.language == "console":
                for command, output in COMMAND.findall(text):
                    until_is(command, partial(shown, host, command), lines(output), patience)
            elif file := ADDED.search(block.before):
                host.write(file[1], host.run(f"cat {file[1]}") + f"\n{text}")
            else:
                file = SAVED.search(block.before)
                assert file, f"{page} does not say what to do with {text}"
                host.write(file[1], text)


def shown(host: Machine, command: str) -> list[str]:
    output, _, status = host.run(f'status=0; {command} || status=$?; printf "/$status"').rpartition(
        "/"
    )
    return lines(with_status(output, int(status)))


def lines(output: str) -> list[str]:
    return comparable(WAITING.sub("", DATE.sub("…", output)))


def share_the_job_secret(hosts: Hosts) -> None:
    page = "start/production.md"
    secret = hosts["host1"].run(documented(page, "sh", "keygen") + "cat ~/.serfd-secret")
    for host in hosts.values():
        host.write("~/.serfd-secret", secret)
        host.run(documented(page, "sh", "secret.toml"))
