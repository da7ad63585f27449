"""docs/guides/recipes.md, followed on hosts that `serfctl init` has set up."""

import re
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

from tests.end_to_end.pages import COMMAND, DOCS, SAVED, blocks
from tests.end_to_end.processes import until_is
from tests.systemd.conftest import installation
from tests.systemd.guides import OFFLINE, lines, shown
from tests.systemd.machines import PROGRAMS, Machine, booted

pytestmark = pytest.mark.interop(*PROGRAMS)

MORE = """
/opt/serfd/bin/pip download --quiet --dest /srv/wheels pyyaml
apt-get update -qq
export DEBIAN_FRONTEND=noninteractive
apt-get install -y -qq --no-install-recommends openssh-server redis-server sqlite3
"""
PREPARE = """
rm /etc/ssh/ssh_host_*
ssh-keygen -q -t ed25519 -N '' -f /etc/ssh/ssh_host_ed25519_key
echo AAECAwQFBgcICQoLDA0ODw== | serfctl init -key-file - -join 10.9.0.1 -join 10.9.0.2
systemctl restart ssh redis-server serfd
redis-cli mset page:home 1 page:1 1 page:2 1 page:3 1 page:4 1 page:5 1 page:kept 1
"""
CHAT = """
from http.server import BaseHTTPRequestHandler, HTTPServer

class Chat(BaseHTTPRequestHandler):
    def do_POST(self):
        with open("/srv/posts", "ab") as posts:
            posts.write(self.rfile.read(int(self.headers["Content-Length"])))
        self.send_response(204)
        self.end_headers()

HTTPServer(("10.9.0.1", 8000), Chat).serve_forever()
"""
STATUS = "sqlite3 /var/lib/serfd/inventory.db 'SELECT name, status FROM members'"
NOBODY = "setpriv --reuid 65534 --regid 65534 --clear-groups"
COPIED = re.compile(r"Copy \[.*?\]\(\.\./(.*?)\).* to `(.*?)`")
"""Matches a step that links to an example instead of showing it: the file, and its destination."""


@pytest.fixture(params=[2, 3])
def hosts(
    can_boot: None, tmp_path: Path, request: pytest.FixtureRequest
) -> Iterator[list[Machine]]:
    """A cluster whose hosts run Redis and sshd. The first one also runs the chat."""
    files, _ = installation()
    with booted(tmp_path, files + MORE, count=request.param) as machines:
        for number, machine in enumerate(machines, start=1):
            machine.write("/etc/serfd/name.toml", f'node_name = "host{number}"\n')
            machine.run(PREPARE)
        machines[0].write("/srv/chat.py", CHAT)
        machines[0].run("systemd-run python3 /srv/chat.py")
        machines[0].until(f"[ $(serfctl members -status alive | wc -l) = {len(machines)} ]")
        yield machines


def follow_the_page(hosts: list[Machine]) -> None:
    for block in blocks("guides/recipes.md"):
        text = block.text.replace("10.0.0.", "10.9.0.")
        text = text.replace("https://chat.example.com", "http://10.9.0.1:8000")
        for host in hosts:
            for example, path in COPIED.findall(block.before):
                host.write(path, (DOCS / example).read_text())
            if file := SAVED.search(block.before):
                host.write(file[1], text)
            elif block.language == "sh":
                host.run(OFFLINE + text)
            else:
                [(command, output)] = COMMAND.findall(text)
                until_is(command, partial(shown, host, command), lines(output))


def test_the_recipes_work_as_printed(hosts: list[Machine]) -> None:
    first, second, *others = hosts
    follow_the_page(hosts)
    first.until("serfctl status -all -strict")

    ssh = f"{NOBODY} ssh -v -o BatchMode=yes -o PreferredAuthentications=none"
    for host in hosts:
        first.until(f"{ssh} {host.address} 2>&1 | grep 'is known and matches'")

    second.run("redis-cli save; systemctl stop redis-server")
    first.run("for key in 1 2 3 4 5; do serfctl event -coalesce=false invalidate $key; done")
    second.until("serfctl plugins | grep 'redis-cli: exit status 1'")
    second.until("journalctl -u serfd | grep 'Could not connect to Redis'")
    second.run("systemctl start redis-server")
    for host in hosts:
        host.until("""[ "$(redis-cli keys '*')" = page:kept ]""")

    first.run("serfctl event -coalesce=false deploy v1.3")
    count = "cat /var/lib/serfd/deploys.log 2> /dev/null | grep -c v1.3 || true"
    until_is("the deploys", lambda: sum(int(host.run(count)) for host in hosts), 1)

    second.cut_power()
    for host in first, *others:
        host.until(f"{STATUS} | grep 'host2|failed'")
        host.until("! grep host2 /var/lib/inventory/members.yaml")
        host.run("grep host2 /var/lib/serfd/known_hosts")
    first.until("test -s /srv/posts")

    second.power_on()
    second.run("systemctl start serfd")
    for host in hosts:
        host.until(f"{STATUS} | grep 'host2|alive'")
        host.until(f"{NOBODY} grep host2 /var/lib/inventory/members.yaml")
    first.until("serfctl status -all -strict")
    first.until("grep back /srv/posts")
    posts = '{"text": "host2 (10.9.0.2) is down"}{"text": "host2 is back"}'
    assert first.run("cat /srv/posts") == posts
