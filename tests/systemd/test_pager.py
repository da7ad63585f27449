"""The pager of docs/guides/alerts.md on real machines: only a power cut pages, and only once."""

from collections.abc import Iterator

import pytest

from tests.systemd.machines import PROGRAMS, Machine
from tests.systemd.units import documented

pytestmark = pytest.mark.interop(*PROGRAMS)

PAGE = "guides/alerts.md"
JOIN = 'retry_join = ["10.9.0.1", "10.9.0.2"]\nretry_interval = "1s"\n'
SCRIPT = "/usr/local/bin/page"
PAGES = "/srv/pages"
API = f"""
from http.server import BaseHTTPRequestHandler, HTTPServer
from urllib.parse import parse_qs

class Pager(BaseHTTPRequestHandler):
    def do_POST(self):
        form = parse_qs(self.rfile.read(int(self.headers["Content-Length"])).decode())
        with open("{PAGES}", "a") as pages:
            print(*form["text"], file=pages)
        self.send_response(204)
        self.end_headers()

HTTPServer(("10.9.0.1", 8099), Pager).serve_forever()
"""
ALL_ARE_BACK = (
    "[ $(serfctl members -status alive | wc -l) = 3 ] && ! serfctl members | grep health=maint"
)
TWO_IS_AWAY = "serfctl members -status failed | grep two"
BOOT_TIME = 25
"""Seconds for which the rebooting machine stays off: longer than a crash takes to page."""
RESTART_TIME = 5
"""Seconds for which a restarting serfd is listed as failed."""


@pytest.fixture
def pagers(one: Machine, two: Machine, three: Machine) -> Iterator[None]:
    """The manual's pager on all machines, and its API on `one`."""
    one.write("/srv/pager_api.py", API)
    one.write(PAGES, "")
    one.run("systemd-run --unit pager-api python3 /srv/pager_api.py")
    script = documented(PAGE, "sh", "curl")
    script = script.replace("https://pager.example.com", f"http://{one.address}:8099")
    for machine in (one, two, three):
        machine.write(SCRIPT, script)
        machine.run(f"chmod 755 {SCRIPT}")
        machine.configure(JOIN + documented(PAGE, "toml", "[plugins.pager]"))
        machine.run("systemctl start serfd")
    for machine in (one, two, three):
        machine.until(ALL_ARE_BACK)
    yield
    one.run("systemctl stop pager-api")


@pytest.mark.usefixtures("pagers")
def test_a_reboot_and_a_slow_restart_page_nobody_and_a_power_cut_pages_once(
    one: Machine, two: Machine, three: Machine
) -> None:
    two.shut_down()
    try:
        one.until(TWO_IS_AWAY)
        one.run(f"sleep {BOOT_TIME}")
    finally:
        two.power_on()
    one.until(ALL_ARE_BACK)

    two.run("systemctl stop serfd")
    one.until(TWO_IS_AWAY)
    two.run(f"sleep {RESTART_TIME}; systemctl start serfd")
    one.until(ALL_ARE_BACK)

    three.cut_power()
    try:
        for machine in (one, two):
            machine.until("journalctl -u serfd | grep 'member_down(.three.) was handled by'")
    finally:
        three.power_on()
    for machine in (one, two):
        machine.until("journalctl -u serfd | grep 'member_up(.three.) was handled by'")
    assert one.run(f"cat {PAGES}").splitlines() == ["three: member-down", "three: member-up"]
