"""The site of docs/guides/whole-site.md, set up by its commands on three fresh Debian machines."""

import json
import re
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path

from tests.end_to_end import http_load
from tests.end_to_end.processes import until
from tests.systemd.machines import SOURCE, Cut, Machine, booted, fresh_debian

PAGE = (
    (SOURCE / "docs/guides/whole-site.md").read_text(encoding="utf-8").replace("10.0.0.", "10.9.0.")
)
INSTALL, DESCRIBE, ON_BALANCERS, ON_THE_THIRD, START, DEPLOY, LOOK = re.findall(
    r"^```sh\n(.*?)^```$", PAGE, re.DOTALL | re.MULTILINE
)
(ROUTE,) = re.findall(r"^```yaml\n(.*?)^```$", PAGE, re.DOTALL | re.MULTILINE)
EDITS = r"s/10\.0\.0\./10.9.0./; s/host3/three/; s/nginx:/shop:/; s,\(http:\|GET\) /,&health,"
"""What the reader changes in the lines that are marked."""
ADDRESS = "10.9.0.100"
DEPLOY_LIMIT = 300.0
_LASTING_WARNINGS = "keeps failing and coming back"

IMAGE_PYTHON = "/opt/python3.15/bin/python3.15"
"""The machines' Python, which the images have too."""
LOAD = f"{IMAGE_PYTHON} /srv/http_load.py"
_FOR_25_SECONDS = (
    f"{IMAGE_PYTHON} -c "
    "'import os, signal, sys; signal.alarm(25); os.execv(sys.argv[1], sys.argv[1:])'"
)
"""Runs the program that follows, and lets a signal end it."""
SLOW_START = 30
"""Seconds that the version `good` takes to start if its container has the file /slow."""
_FRAGILE = f"test ! -e /broken || exit 3; DATABASE=10.9.0.3 {LOAD} serve 80 1"
"""The command of the versions that need a database on the third host."""
VERSIONS = {
    "1.28": f"{LOAD} serve 80",
    "good": f"test ! -e /slow || {LOAD} serve 80 {SLOW_START}; {LOAD} serve 80 1",
    "crashes": f"{IMAGE_PYTHON} -c 'import missing_library'",
    "fragile": _FRAGILE,
    "fragile-too": _FRAGILE,
    # Docker starts it again, and from then on it crashes at once.
    "dies-late": f"test ! -e /ran || exit 3; : > /ran; {_FOR_25_SECONDS} {LOAD} serve 80 1",
    "fails-its-test": f"{LOAD} serve 80 0 500",
}
"""The command of each version of the image `shop`."""
_ALERTMANAGER = """
apt-get install -y --no-install-recommends prometheus-alertmanager
echo 'ARGS="--cluster.listen-address="' > /etc/default/prometheus-alertmanager
systemctl disable prometheus-alertmanager
"""
_PACK_IMAGE = rf"""
modules=/opt/python3.15/lib/python3.15
libraries=$(ldd {IMAGE_PYTHON} $modules/lib-dynload/*.so |
    grep -o '[[:space:]]/[^ :]*\.so[^ :]*' | xargs realpath --no-symlinks | sort -u)
tar -chf /srv/image.tar --exclude site-packages --exclude 'config-3.*' --exclude test \
    {IMAGE_PYTHON} $modules $libraries /bin/sh /srv/http_load.py
"""

Requests = AbstractContextManager[list[http_load.Request]]


class Site:
    """The three hosts. The first two are the balancers. A spare machine has only the packages."""

    def __init__(self, machines: list[Machine]) -> None:
        self.hosts, self.spares = machines[:3], machines[3:]

    def follow_page(self) -> None:
        """Do what the page says after the installation."""
        one, two, three = self.hosts
        one.run(f"{DESCRIBE}sed -i '/EDIT/ {{ {EDITS} }}' *")
        shop = one.run("tar -cC ~ shop | base64")
        for host in (two, three):
            host.write("/srv/shop", shop)
            host.run("base64 -d /srv/shop | tar -xC ~")
        one.run(ON_BALANCERS)
        two.run(ON_BALANCERS)
        three.run(ON_THE_THIRD)
        for host in self.hosts:
            _import_images(host)
            host.run(START)
        for host in self.hosts:
            host.until("[ $(serfctl members -status alive | wc -l) = 3 ]")
        for host in (one, two):  # a balancer is healthy even without an application
            host.until("serfctl members -tag health=passing | grep $(hostname)")
        three.until(f"curl --silent --max-time 1 http://{ADDRESS}/ | grep 503")
        self._wait_for_no_warnings()
        three.run(DEPLOY, limit=DEPLOY_LIMIT)
        three.run(LOOK)

    def deploy(self, version: str, *, works: bool = True) -> str:
        """Deploy a version, and return the output."""
        run = self.hosts[2].run if works else self.hosts[2].fails
        return run(DEPLOY.replace("1.28", version), limit=DEPLOY_LIMIT)

    def versions(self) -> list[str]:
        """Return the version that each host runs."""
        images = [host.run("docker ps --all --format '{{.Image}}'") for host in self.hosts]
        return [image.strip().removeprefix("shop:") for image in images]

    def wait_until_running(self, version: str) -> None:
        """Wait until all hosts have a container of this version, whether it serves or not."""
        until(f"all run {version}", lambda: self.versions() == [version] * 3, limit=DEPLOY_LIMIT)

    def wait_for_version(self, version: str) -> None:
        """Wait until all hosts serve this version, as they do some time after a failed deploy."""
        self.wait_until_running(version)
        self.settle()
        self.hosts[2].until("! serfctl status -all | grep -qE '^ *(Maintenance|Deploy)'")

    def settle(self) -> None:
        """Wait until both balancers run with a file that lists all three containers."""
        file = "/etc/haproxy/haproxy.cfg"
        in_use = f'digest=$(curl -fsS http://127.0.0.1/serfd-digest) && grep -q "$digest" {file}'
        for host in self.hosts[:2]:
            host.until(f"[ $(grep -c :8080 {file}) = 3 ] && {in_use}")

    def balancers(self) -> tuple[Machine, Machine]:
        """Return the balancer that has the address, and the other one."""
        one, two = self.hosts[:2]
        return (one, two) if ADDRESS in one.run("ip address") else (two, one)

    def wait_until_well(self) -> None:
        """Wait until all containers get requests, and no host knows of an error or an outage."""
        self.settle()
        for host in self.hosts:
            host.until("serfctl status -all -strict")

    def wait_for_no_problems(self) -> list[str]:
        """Wait until the site is well and has no warning either, but for the ones returned.

        Those are about an overloaded machine or repeated failures, and are listed for minutes.
        """
        self.wait_until_well()
        return self._wait_for_no_warnings()

    def _wait_for_no_warnings(self) -> list[str]:
        others = f"grep ^Warning: | grep -vE '{_LASTING_WARNINGS}'"
        self.hosts[2].until(f'shown=$(serfctl status -all) && ! echo "$shown" | {others}')
        return sorted(set(re.findall(_LASTING_WARNINGS, self.hosts[2].run("serfctl status -all"))))

    @contextmanager
    def without_power(self, host: Machine) -> Iterator[Cut]:
        """Cut a host's power, and wait until the site does without it. Afterwards boot the host."""
        cut = host.cut_power()
        try:
            others = [each for each in self.hosts[:2] if each is not host]
            for each in others:
                each.until(f"! grep -q {host.address}:8080 /etc/haproxy/haproxy.cfg")
            others[0].until(f"curl --fail --silent --max-time 1 http://{ADDRESS}/")
            yield cut
        finally:
            host.power_on()

    def subscribe_to_problems(self) -> None:
        """Install alerts.toml as the page says. The third host runs Alertmanager."""
        receivers = "  receiver: none\nreceivers: [name: none, name: on-call]\n"
        self.hosts[2].write("/etc/prometheus/alertmanager.yml", ROUTE + receivers)
        self.hosts[2].run("systemctl enable --now prometheus-alertmanager")
        # These hosts reach no outside monitor, so Alertmanager stands in for it.
        edits = r"s/10\.0\.0\./10.9.0./; s,https://monitor[^\"]*,http://10.9.0.3:9093/-/healthy,"
        for host in self.hosts:
            host.run(f"sed -i '{edits}' ~/shop/alerts.toml")
            host.run("install -m 640 -g serfd ~/shop/alerts.toml /etc/serfd")
            host.run("serfctl permissions -install; systemctl restart serfd")
            host.until("serfctl status -all -strict")

    def alerts(self) -> list[tuple[str, str]]:
        """Return the name and the member of each critical alert that fires in Alertmanager."""
        found = json.loads(self.hosts[2].run("curl -fsS http://127.0.0.1:9093/api/v2/alerts"))
        labels = [each["labels"] for each in found if each["labels"]["severity"] == "critical"]
        return sorted((each["alertname"], each.get("member", "")) for each in labels)

    def paging_subjects(self) -> list[str]:
        """Return the subject of each alert that Alertmanager sends along the page's route."""
        found = self.hosts[2].run("curl -fsS http://127.0.0.1:9093/api/v2/alerts?receiver=on-call")
        return [each["labels"]["subject"] for each in json.loads(found)]

    def alert_summaries(self) -> set[str]:
        """Return the summaries of the alerts that fire, except those about a lack of CPU."""
        found = json.loads(self.hosts[2].run("curl -fsS http://127.0.0.1:9093/api/v2/alerts"))
        return {each["annotations"]["summary"] for each in found}

    def under_load(self, client: Machine, rate: int) -> Requests:
        """Send requests to the site's address; afterwards the result lists all that have begun."""
        return _running(client, "send", rate, afterwards=2 * rate)

    def with_browsers(self, client: Machine, count: int) -> Requests:
        """Like `under_load`, with browsers that pause between their requests."""
        return _running(client, "browse", count, afterwards=count)


@contextmanager
def whole_site(
    directory: Path, package: Path, *, more: str = "", spares: int = 0
) -> Iterator[Site]:
    """Boot the machines and follow the page. `package` is serfd's, within the source tree.

    The shell script `more` installs further packages on all machines.
    """
    install = (
        f"export DEBIAN_FRONTEND=noninteractive; cd {package.parent}\n{INSTALL}{_ALERTMANAGER}"
    )
    with booted(
        directory, install + more, root=fresh_debian(), with_engine=True, count=3 + spares
    ) as machines:
        site = Site(machines)
        site.follow_page()
        yield site


@contextmanager
def _running(
    client: Machine, command: str, number: int, *, afterwards: int
) -> Iterator[list[http_load.Request]]:
    """Run a command of http_load.py during the block, and for `afterwards` further requests."""
    requests: list[http_load.Request] = []
    file = f"/srv/requests-{command}"
    unit = f"--collect --unit {command} --property StandardOutput=truncate:{file}"
    client.run(f"rm -f {file}; systemd-run {unit} {LOAD} {command} {ADDRESS} 80 {number}")
    try:
        client.until(f"[ -s {file} ]")
        yield requests
        sent = int(client.run(f"wc -l < {file}"))
        client.until(f"[ $(wc -l < {file}) -gt {sent + afterwards} ]")
    finally:
        client.run(f"systemctl stop {command}")
    requests += http_load.requests_in(client.run(f"cat {file}"))


def _import_images(host: Machine) -> None:
    """Put all versions on a host, which reaches no registry."""
    host.write("/srv/http_load.py", Path(http_load.__file__).read_text())
    host.run(_PACK_IMAGE)
    for version, command in VERSIONS.items():
        # Process 1 ignores SIGTERM unless it handles it.
        change = f"CMD trap exit TERM; {command} & wait"
        host.run(f'docker import --change "{change}" /srv/image.tar shop:{version}')
