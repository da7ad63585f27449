"""The pages about containers, on machines with systemd and Docker, and with Compose and Traefik."""

import re
import shlex
import shutil
from base64 import b64encode
from collections.abc import Iterator
from functools import partial

import pytest

from tests.end_to_end.pages import COMMAND, blocks
from tests.end_to_end.podman import image_archive
from tests.end_to_end.processes import until_is
from tests.programs import require
from tests.systemd import units
from tests.systemd.conftest import installation
from tests.systemd.guides import KEY, lines, share_the_job_secret, shown
from tests.systemd.machines import PROGRAMS, SOURCE, Machine, booted
from tests.systemd.units import quoted
from tests.systemd.whole_site import DEPLOY_LIMIT

pytestmark = [
    pytest.mark.interop(*PROGRAMS, "busybox", "curl", "dockerd", "iptables"),
    pytest.mark.skipif(
        not (shutil.which("traefik") and shutil.which("docker-compose")),
        reason="needs traefik and docker-compose 2, which Debian lacks",
    ),
]

GUIDE, DEPLOYS, IMAGE_PAGE = "guides/containers.md", "guides/deploys.md", "start/containers.md"
OTHER_PROGRAMS = """
rm -f /usr/local/bin/docker  # units would prefer it to the engine's own client
install {traefik} /usr/local/bin
install -D -t /usr/local/lib/docker/cli-plugins {compose}
cp packaging/container.toml /opt/serfd
"""
RESET = """
systemctl stop serfd
rm -rf /var/lib/serfd /etc/serfd/*
systemctl reset-failed
"""
PACK_SERFD = r"""
mkdir -p /srv/image/etc/serfd /srv/image/var/lib/serfd
chown 7946:7946 /srv/image/var/lib/serfd
libraries=$(find /opt/python3.15/lib/python3.15/lib-dynload /opt/serfd -name '*.so' |
    xargs ldd /opt/python3.15/bin/python3.15 | grep -o '[[:space:]]/lib[^ :]*\.so[^ :]*' | sort -u)
cp --dereference --parents $libraries /srv/image
cp --archive --parents /usr/local/bin/python3.15 /opt/python3.15 /opt/serfd /srv/image
"""
"""The files of serfd's image. The real one starts from an image that only a registry has."""
REQUESTS = (
    "while sleep 0.05; do curl --silent --output /dev/null --write-out '%{http_code}\\n' "
    "-H 'Host: shop.example.org' http://10.9.0.1/; done > /srv/requests"
)


@pytest.fixture(scope="module")
def machines(can_boot: None, tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[Machine]]:
    """Three machines with serfd. The last two run Docker, and have two versions of busybox."""
    files, start = installation()
    files += OTHER_PROGRAMS.format(traefik=require("traefik"), compose=require("docker-compose"))
    image = b64encode(image_archive(tmp_path_factory.mktemp("busybox")).read_bytes()).decode()
    with booted(tmp_path_factory.mktemp("machines"), files, with_engine=True) as machines:
        for machine in machines:
            machine.run(f"ip route add default dev eth0\n{start}")  # it leads only to the others
        for machine in machines[1:]:
            machine.write("/srv/busybox", image)
            machine.run("systemctl start docker")
            for name in ("busybox", "busybox:1.2"):
                machine.run(f"base64 -d /srv/busybox | docker import -c 'ENV PATH=/bin' - {name}")
        yield machines


@pytest.fixture
def hosts(machines: list[Machine]) -> Iterator[list[Machine]]:
    """The same machines, on which serfd is stopped and has no settings."""
    for machine in machines:
        machine.run(RESET)
    yield machines
    for machine in machines[1:]:
        machine.run("docker ps --all --quiet | xargs -r docker rm --force; docker volume prune -f")


def documented(page: str, language: str, containing: str) -> str:
    """Return a code block of a page, with the addresses of these machines."""
    text = units.documented(page, language, containing)
    return text.replace("10.0.0.7", "10.9.0.1").replace("10.0.0.", "10.9.0.")


def save(host: Machine, page: str, containing: str) -> str:
    """Save a code block at the path that the page names before it, and return that path."""
    (block,) = (it for it in blocks(page) if containing in it.text)
    path = re.findall(r"\bas\s+`([^`]+)`", block.before)[-1]
    host.write(path, block.text)
    return path


def see(host: Machine, transcript: str) -> None:
    for command, output in COMMAND.findall(transcript):
        until_is(command, partial(shown, host, command), lines(output))


def route_to_containers(edge: Machine, *apps: Machine) -> None:
    """Follow the guide as far as DNS, which tests/end_to_end/test_containers.py covers."""
    for name, host in zip(("edge", "app1", "app2"), (edge, *apps), strict=True):
        join = "" if host is edge else f'retry_join = ["{edge.address}"]\n'
        host.configure(f'node_name = "{name}"\nencrypt_key = "{KEY}"\n{join}')
        host.run("systemctl start serfd")
    for name, app in zip(("app1", "app2"), apps, strict=True):
        save(app, GUIDE, "[plugins.containers]")
        app.run(documented(GUIDE, "sh", "permissions"))
        app.write("/srv/shop/compose.yaml", documented(GUIDE, "yaml", "services:"))
        start = documented(GUIDE, "sh", "compose up").replace("app1", name)
        app.run(f"{quoted(GUIDE, 'mkdir -p /srv')}\n{start.replace('10.9.0.2', app.address)}")

    save(edge, GUIDE, "[plugins.http.consul]")
    edge.run(quoted(GUIDE, "systemctl reload"))
    settings = save(edge, GUIDE, "entryPoints")
    edge.run(f"echo 'global: {{checkNewVersion: false}}' >> {settings}")
    save(edge, GUIDE, "[Service]")
    edge.run(quoted(GUIDE, "systemctl enable --now traefik"))
    see(edge, documented(GUIDE, "console", "curl"))


def prepare_deploys(app: Machine) -> None:
    """Set up the job of the guide to deploys, with the changes for containers."""
    save(app, DEPLOYS, "[plugins.runner.jobs.deploy]")
    unit = save(app, DEPLOYS, "Type=oneshot")
    app.run(f"sed -i /^ExecStart/d {unit}; echo '{quoted(DEPLOYS, 'ExecStart=env')}' >> {unit}")
    image = quoted(DEPLOYS, "NAME:").replace("NAME", "busybox")
    app.run(f"sed -i 's/image: busybox/image: {image}/' /srv/shop/compose.yaml")
    app.run(documented(DEPLOYS, "sh", "daemon-reload"))


def import_serfd(host: Machine) -> None:
    """Give a host the image `serfd`, with the user and the command of the real one."""
    recipe = (SOURCE / "packaging/Containerfile").read_text(encoding="utf-8")
    changes = re.findall(r"^(?:ENV|USER|WORKDIR|VOLUME|ENTRYPOINT) .*", recipe, re.M)
    options = shlex.join(f"--change={change}" for change in changes)
    host.run(f"{PACK_SERFD}tar -cC /srv/image . | docker import {options} - serfd")


def test_traefik_routes_to_containers_and_a_deploy_replaces_them_without_a_failed_request(
    hosts: list[Machine],
) -> None:
    edge, *apps = hosts
    route_to_containers(edge, *apps)
    assert edge.run("systemctl is-enabled traefik") == "enabled\n"
    edge.run("systemctl kill --signal=KILL traefik")
    see(edge, documented(GUIDE, "console", "curl"))  # its unit has started it again

    share_the_job_secret({f"host{n}": host for n, host in enumerate(hosts, 1)})
    for app in apps:
        prepare_deploys(app)
    see(edge, documented(GUIDE, "console", "curl"))
    edge.write("/srv/requests.sh", REQUESTS)
    edge.run("systemd-run --unit load sh /srv/requests.sh")
    edge.until("[ -s /srv/requests ]")
    ((deploy, _),) = COMMAND.findall(documented(DEPLOYS, "console", "serfctl run"))
    printed = edge.run(deploy, limit=DEPLOY_LIMIT)
    assert "finished the job: 2" in printed
    assert set(edge.run("systemctl stop load; cat /srv/requests").split()) == {"200"}
    # Requests can succeed without a drain too, because a stopping container is withdrawn.
    assert sorted(re.findall(r"(\w+): draining ", printed)) == ["app1", "app2"]
    for app in apps:
        assert app.run("docker ps --all --format '{{.Image}}'") == "busybox:1.2\n"
    see(edge, documented(GUIDE, "console", "curl"))


def test_serfd_runs_in_a_container_with_a_published_port_or_with_the_engines_socket(
    hosts: list[Machine],
) -> None:
    one, two, three = hosts
    one.configure("")
    one.run("systemctl start serfd")

    import_serfd(two)
    two.run(documented(IMAGE_PAGE, "sh", "--publish").replace("10.9.0.9", two.address))
    one.until(f"serfctl members -status alive | grep 'two .*{two.address}:7946'")
    one.until("serfctl query -node two load | grep \"Ack from 'two'\"")  # over UDP

    import_serfd(three)
    three.write("/srv/containers.toml", documented(IMAGE_PAGE, "toml", "socket"))
    three.run("cd /srv\n" + documented(IMAGE_PAGE, "sh", "--group-add"))
    three.run("docker run --detach --publish 8080:80 --label serfd.service=web busybox httpd -f")
    one.until(f"serfctl services -healthy web | grep 'three .*{three.address}:8080'")
