"""The standard unit without a safety setting: what ordinary users may do, and what pages."""

import pytest

from tests.systemd.machines import PROGRAMS, Machine

pytestmark = pytest.mark.interop(*PROGRAMS)

AS_NOBODY = "setpriv --reuid=65534 --regid=65534 --clear-groups serfctl"
# Each post of the problems' feed is a page.
RECEIVER = """
from http.server import BaseHTTPRequestHandler, HTTPServer

class Receiver(BaseHTTPRequestHandler):
    def do_POST(self):
        with open("/srv/pages", "ab") as pages:
            pages.write(self.rfile.read(int(self.headers["Content-Length"])) + b"\\n")
        self.send_response(204)
        self.end_headers()

HTTPServer(("127.0.0.1", 9093), Receiver).serve_forever()
"""
ALERTS = """
return_timeout = "45s"
[plugins.webhook]
url = "http://127.0.0.1:9093/api/v2/alerts"
format = "alertmanager"
events = ["problems"]
"""


def test_an_ordinary_user_joins_without_a_key_and_lists_members_with_one(
    one: Machine, two: Machine
) -> None:
    for machine in (one, two):
        machine.configure("")
        machine.run("systemctl start serfd")
    one.run(f"{AS_NOBODY} join {two.address}")
    assert "two" in one.run(f"{AS_NOBODY} members")
    one.configure(f'encrypt_key = "{one.run("serfctl keygen").strip()}"')
    one.run("systemctl restart serfd")
    assert "one" in one.run(f"{AS_NOBODY} members")
    assert "Permission denied" in one.fails(f"{AS_NOBODY} keys -list")


def test_a_reboot_pages_nobody_and_a_host_that_stays_off_does(
    one: Machine, two: Machine, three: Machine
) -> None:
    one.write("/srv/receiver.py", RECEIVER)
    one.run(": > /srv/pages; systemd-run --unit receiver /usr/bin/python3 /srv/receiver.py")
    one.configure(ALERTS)
    one.run("systemctl start serfd")
    for machine in (two, three):
        machine.configure(f'retry_join = ["{one.address}"]')
        machine.run("systemctl start serfd")
    one.until("[ $(serfctl members -status alive | wc -l) = 3 ]")
    try:
        two.shut_down()
        one.until("serfctl members -status failed | grep 'two.*maint'")
        two.power_on()
        one.until("serfctl members -status alive | grep two | grep -v maint")
        three.shut_down()
        one.until("serfctl members -status failed | grep three")
        assert "SerfMemberFailed" not in one.run("cat /srv/pages")
        one.run("until grep -q SerfMemberFailed /srv/pages; do sleep 1; done", limit=180)
        pages = one.run("cat /srv/pages").replace(" ", "")
        assert ('"member":"three"' in pages, '"member":"two"' in pages) == (True, False)
    finally:
        one.run("systemctl stop receiver")
        for machine in (two, three):
            if not machine.is_up():
                machine.power_on()
