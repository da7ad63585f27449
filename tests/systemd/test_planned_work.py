"""docs/guides/deploys.md on real machines: under load, a deploy and a reboot fail no request."""

from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.end_to_end import http_load
from tests.systemd.guides import KEY
from tests.systemd.machines import PROGRAMS, Machine
from tests.systemd.units import add_units, documented

pytestmark = pytest.mark.interop(*PROGRAMS, "haproxy")

RATE = 50
LOAD = "/usr/local/bin/python3.15 /srv/http_load.py"
UNITS = {
    "web.service": f"[Service]\nExecStart={LOAD} serve 8080\n[Install]\nWantedBy=multi-user.target",
    "deploy@.service": "[Service]\nType=oneshot\nExecStart=systemctl restart web\n",
}
WEB = """
retry_join = ["10.9.0.1"]
retry_interval = "1s"
[services.web]
port = 8080
check = { http = "http://127.0.0.1:8080/health", interval = "1s" }
"""
ENCRYPTED = f'encrypt_key = "{KEY}"\n'
SECRET = "correct horse battery staple"
RUNNER = f'[plugins.runner]\nsecret = "{SECRET}"\n'
BOTH_LISTED = "[ $(grep -c :8080 /etc/haproxy/haproxy.cfg) = 2 ]"


@pytest.fixture
def site(one: Machine, two: Machine, three: Machine) -> Iterator[None]:
    """HAProxy on `one`, and the application on the others."""
    page = "plugins/template.md"
    for machine in (one, two, three):
        machine.write("/srv/http_load.py", Path(http_load.__file__).read_text())
    one.run(
        "cp /opt/serfd/lib/python3*/site-packages/serfd/packaged/templates/*.j2 /etc/serfd;"
        "systemctl start haproxy"
    )
    one.configure(ENCRYPTED + documented(page, "toml", "[plugins.template]"))
    one.run("systemctl start serfd")
    job = documented("guides/deploys.md", "toml", "drain =").replace('"5s"', '"0s"')
    for machine in (two, three):
        add_units(machine, UNITS)
        machine.configure(f'{ENCRYPTED}{WEB}{RUNNER}{job}drain_delay = "500ms"')
        machine.run("systemctl enable --now web; systemctl start serfd")
        machine.run(documented("guides/deploys.md", "sh", "serfd-drain"))
    one.until(BOTH_LISTED)
    two.run("serfctl maint -disable -wait")  # HAProxy has loaded the file
    yield
    one.run("systemctl stop load haproxy || true")
    for machine in (two, three):
        machine.run("systemctl disable --now web serfd-drain")


@pytest.mark.usefixtures("site")
def test_a_deploy_and_a_reboot_of_a_backend_fail_no_request(one: Machine, two: Machine) -> None:
    output = "--property StandardOutput=truncate:/srv/requests"
    one.run(f"systemd-run --unit load {output} {LOAD} send 127.0.0.1 80 {RATE}")
    one.until("[ -s /srv/requests ]")

    secret = f"SERFD_RUNNER_SECRET='{SECRET}'"
    assert "finished the job: 2" in one.run(f"{secret} serfctl run deploy version=1.2")
    two.run(
        documented("guides/deploys.md", "sh", "-reason").replace("-enable", "-enable -delay 500ms")
    )
    two.reboot()
    one.until(BOTH_LISTED)
    two.until("serfctl services -healthy web | grep two")

    sent = one.run("wc -l < /srv/requests").strip()
    one.until(f"[ $(wc -l < /srv/requests) -gt $(({sent} + {RATE})) ]")
    outcomes = Counter(each[2] for each in http_load.requests_in(one.run("cat /srv/requests")))
    assert list(outcomes) == ["200"], outcomes
    # Without a drain, only the requests that are in flight at one moment would fail.
    log = two.run("journalctl --boot -1 --output cat")
    assert log.rindex("Stopped serfd-drain") < log.rindex("Stopping web.service")
    assert "confirmed by one" in log.rpartition("Stopping serfd-drain")[2]
