"""Machines on which serfd is installed as docs/start/install.md describes, and the whole site."""

import os
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.programs import unavailable
from tests.systemd import second_week
from tests.systemd.machines import SOURCE, CannotBoot, Machine, booted
from tests.systemd.whole_site import Site, whole_site

MORE = """
/opt/serfd/bin/pip install --quiet 'serfd[cron,template]'

# For the manual's examples. Only the machines get these packages, so no server starts on this host.
apt-get update -qq
export DEBIAN_FRONTEND=noninteractive
apt-get install -y -qq --no-install-recommends postgresql iputils-ping exim4-daemon-light curl
systemctl disable postgresql exim4

# What the guide to plugins takes from PyPI, which the machines cannot reach.
/opt/serfd/bin/pip download --quiet --dest /srv/wheels hatchling pytest

# A later version, to which a test upgrades, and this one, to which it goes back.
mkdir /srv/next
cp -r pyproject.toml README.md LICENSE conf packaging plugins serfd /srv/next
cp -r /srv/next /srv/this
cd /srv/next
sed -i 's/^__version__ = .*/__version__ = "999.0"/' serfd/__init__.py
/opt/serfd/bin/pip wheel --quiet --no-deps --wheel-dir /srv .
"""

CLEAN = """
systemctl kill --signal=KILL serf || true  # it would leave the cluster, which takes seconds
systemctl stop serfd serf
systemctl stop haproxy || true  # it may have port 80, and not all tests need it installed
systemctl stop polkit  # only now: it cannot start while its stop is queued, and serfd may need it
systemctl reset-failed
rm -rf /var/lib/serfd
"""


def installation(page: str = "") -> tuple[str, str]:
    """Return the page's commands: those that install files, and those that start the service.

    `page` is the text of another release's page.
    """
    text = page or (SOURCE / "docs/start/install.md").read_text(encoding="utf-8")
    text = text.partition("## With pip")[2]
    with_pip, as_a_service, *_ = re.findall(r"^```sh\n(.*?)^```$", text, re.DOTALL | re.MULTILINE)
    files, first, rest = (with_pip + as_a_service).partition("systemctl ")
    return files, first + rest


@pytest.fixture(scope="session")
def can_boot(tmp_path_factory: pytest.TempPathFactory) -> None:
    """Skip the test, or fail if it must run, where no machine can be booted."""
    if os.geteuid():
        unavailable("needs root: systemd-nspawn boots machines")
    try:
        with booted(tmp_path_factory.mktemp("probe"), "true"):
            pass
    except CannotBoot as error:
        unavailable(f"systemd-nspawn cannot boot a machine here: {error}")


@pytest.fixture(scope="session")
def installed(can_boot: None, tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[Machine]]:
    """Three machines, all as docs/start/install.md's commands have left them."""
    files, start = installation()
    with booted(tmp_path_factory.mktemp("machines"), files + MORE) as machines:
        for machine in machines:
            machine.run(start)
        yield machines


@pytest.fixture
def one(installed: list[Machine]) -> Machine:
    """The machine `one`. On all, serfd is stopped and has no files of an earlier test."""
    for machine in installed:
        machine.run(CLEAN)
    return installed[0]


@pytest.fixture
def two(installed: list[Machine], one: Machine) -> Machine:
    """The machine `two`."""
    return installed[1]


@pytest.fixture
def three(installed: list[Machine], one: Machine) -> Machine:
    """The machine `three`."""
    return installed[2]


@pytest.fixture(scope="session")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    """The site of docs/guides/whole-site.md. Each test finds it as the one before has left it."""
    if "SERFD_DEB" not in os.environ:
        pytest.skip("needs the package: make test-site")
    directory, package = tmp_path_factory.mktemp("site"), Path(os.environ["SERFD_DEB"])
    with whole_site(directory, package, more=second_week.INSTALL, spares=1) as site:
        yield site
