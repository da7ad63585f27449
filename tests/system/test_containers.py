"""The plugin `containers` with a real Podman, and its page with Compose, Traefik and dnsmasq."""

import os
import shutil
import signal
import time
from collections.abc import Iterator
from contextlib import ExitStack
from http.client import HTTPConnection
from pathlib import Path

import pytest

from tests.programs import require
from tests.system.hosts import Host, Switch
from tests.system.hosts import switch as switch
from tests.system.pages import Reader, blocks
from tests.system.podman import IMAGE, PROGRAMS, SOCKET, Podman
from tests.system.processes import until_is

pytestmark = [pytest.mark.daemon, pytest.mark.long, pytest.mark.interop(*PROGRAMS)]

PAGE = "plugins/containers.md"
HERE = {
    "10.0.0.": "10.9.0.",
    "/var/run/docker.sock": SOCKET,
    "compose run": "compose run -T --interactive=false",
    "docker compose": "docker-compose",
}


@pytest.fixture
def cleanup(switch: Switch) -> Iterator[ExitStack]:
    with ExitStack() as stack:
        yield stack


def member(cleanup: ExitStack, host: Host, folder: Path, *, with_engine: bool):
    """Return somebody at a host's terminal, and its engine."""
    folder.mkdir()
    reader, podman = Reader(folder, host), None
    cleanup.callback(reader.close_terminals)
    if with_engine:
        podman = Podman(host, folder / "podman")
        cleanup.callback(podman.close)
        podman.serve()
        reader.env |= podman.env
    return reader, podman


def start_serfd(reader: Reader, number: int, config: str) -> None:
    name = reader.folder.name
    own = f'node_name = "{name}"\nbind = "10.9.0.{number}"\nstate_dir = "{reader.folder}/state"\n'
    seed = 'start_join = ["10.9.0.1"]\n' if number > 1 else ""
    (reader.folder / "serfd.toml").write_text(own + seed + config)
    reader.type("serfd --config serfd.toml & echo $! > serfd.pid; wait $!")


def kill_serfd(reader: Reader) -> None:
    os.kill(int((reader.folder / "serfd.pid").read_text()), signal.SIGKILL)


def documented(language: str, containing: str) -> str:
    (text,) = (it.text for it in blocks(PAGE) if it.language == language and containing in it.text)
    for there, here in HERE.items():
        text = text.replace(there, here)
    return text


def test_the_instances_follow_a_real_engine_through_restarts(switch, cleanup, tmp_path):
    def shows(**expected: str) -> None:
        lines = "".join(f"{instance} {health}\n" for instance, health in expected.items())
        reader.see("$ set -o pipefail; serfctl services | awk '{print $5, $3}'\n" + lines)

    reader, podman = member(cleanup, switch.hosts[0], tmp_path / "app", with_engine=True)
    config = f'[plugins.containers]\nsocket = "{SOCKET}"\n'
    start_serfd(reader, 1, config)
    health = "--health-cmd=test ! -e /sick", "--health-retries=1"
    httpd = IMAGE, "httpd", "-f"
    podman("run", "-d", "--name=a", "-p=80", "-l=serfd.service=web", *health, *httpd)
    podman("run", "-d", "--name=b", "-p=80", "-e=SERVICE_ID=b", *httpd)
    shows(a="critical", b="passing")
    podman("healthcheck", "run", "a")
    podman("kill", "--signal=HUP", "b")
    shows(a="passing", b="passing")

    podman.kill_service()
    reader.see("$ serfctl status | grep -c 'engine at .* does not answer' || true\n1\n")
    shows(a="passing", b="passing")
    podman("exec", "a", "touch", "/sick")
    podman("healthcheck", "run", "a", check=False)
    podman.serve()
    shows(a="critical", b="passing")

    kill_serfd(reader)
    podman("stop", "--time=0", "a")
    start_serfd(reader, 1, config)
    shows(b="passing")
    podman("stop", "--time=0", "b")
    shows()


@pytest.mark.skipif(
    not (shutil.which("traefik") and shutil.which("docker-compose")),
    reason="needs traefik and docker-compose 2, which Debian lacks",
)
def test_traefik_routes_by_labels_and_drops_the_containers_of_a_killed_host(
    switch, cleanup, tmp_path
):
    def answers() -> set[str]:
        found = set()
        for _ in range(4):
            connection = HTTPConnection("10.9.0.1", timeout=0.2)
            try:
                connection.request("GET", "/", headers={"Host": "shop.example.org"})
                found.add(connection.getresponse().read().decode().strip())
            except OSError as error:
                found.add(repr(error))
            connection.close()
        return found

    edge, _ = member(cleanup, switch.hosts[0], tmp_path / "edge", with_engine=False)
    start_serfd(edge, 1, documented("toml", "consul"))
    (edge.folder / "traefik.yaml").write_text(
        documented("yaml", "entryPoints") + "global: {checkNewVersion: false}\n"
    )
    edge.type("traefik --configfile traefik.yaml &")
    apps = []
    for number in (2, 3):
        name, address = f"app{number - 1}", f"10.9.0.{number}"
        app, _ = member(cleanup, switch.hosts[number - 1], tmp_path / name, with_engine=True)
        start_serfd(app, number, documented("toml", "fail_after"))
        (app.folder / "compose.yaml").write_text(documented("yaml", "services:"))
        app.type(documented("sh", "up").replace("app1", name).replace("10.9.0.2", address))
        apps.append(app)
    app1, app2 = apps
    edge.see(documented("console", "curl"))

    (app1.folder / "dnsmasq.conf").write_text(documented("dnsmasq", "server="))
    options = "--conf-file=dnsmasq.conf --no-daemon --no-resolv --no-hosts"
    app1.type(f"{require('dnsmasq')} {options} &")
    app1.see(documented("console", "wget"))

    def seconds_until_dropped() -> float:
        app2.see("$ serfctl status | grep -c 'watched by app1, edge'\n1\n")
        killed = time.monotonic()
        switch.part(3)
        kill_serfd(app2)
        until_is("the servers", lambda: edge.host.call(answers), {"web-on-app1"})
        return time.monotonic() - killed

    # A loaded machine may be too slow once; without fail_after, it always takes more than 4 s.
    took = [seconds_until_dropped()]
    while took[-1] >= 2 and len(took) < 3:
        switch.heal(3)
        start_serfd(app2, 3, documented("toml", "fail_after"))
        edge.see(documented("console", "curl"))
        took.append(seconds_until_dropped())
    print("seconds until Traefik dropped the host:", took)
    assert took[-1] < 2
