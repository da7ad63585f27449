"""Hosts with serfd and Podman, and the three of the guide to containers; also for a benchmark."""

import os
import signal
from contextlib import ExitStack
from http.client import HTTPConnection
from pathlib import Path

from tests.end_to_end.hosts import Host, Switch
from tests.end_to_end.pages import Reader, blocks
from tests.end_to_end.podman import SOCKET, Podman

PAGE = "guides/containers.md"
HERE = {
    "10.0.0.": "10.9.0.",
    "/var/run/docker.sock": SOCKET,
    "compose run": "compose run -T --interactive=false",
    "docker compose": "docker-compose",
}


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


class Shop:
    """Traefik on `edge`, and a container from the page's Compose file on `app1` and `app2`."""

    def __init__(self, cleanup: ExitStack, switch: Switch, folder: Path, *, more: str = "") -> None:
        """`more` is added to the configuration of each host."""
        self._switch = switch
        self._config = documented("toml", "fail_after") + more
        self.edge, _ = member(cleanup, switch.hosts[0], folder / "edge", with_engine=False)
        start_serfd(self.edge, 1, documented("toml", "consul") + more)
        (self.edge.folder / "traefik.yaml").write_text(
            documented("yaml", "entryPoints") + "global: {checkNewVersion: false}\n"
        )
        self.edge.type("traefik --configfile traefik.yaml &")
        apps = []
        for number in (2, 3):
            name, address = f"app{number - 1}", f"10.9.0.{number}"
            app, _ = member(cleanup, switch.hosts[number - 1], folder / name, with_engine=True)
            start_serfd(app, number, self._config)
            (app.folder / "compose.yaml").write_text(documented("yaml", "services:"))
            app.type(documented("sh", "up").replace("app1", name).replace("10.9.0.2", address))
            apps.append(app)
        self.app1, self.app2 = apps

    def wait_until_ready(self) -> None:
        """Wait until requests go to both hosts, and app2 has its watchers."""
        self.edge.see(documented("console", "curl"))
        self.app2.see("$ serfctl status | grep -c 'watched by app1, edge'\n1\n")

    def kill_app2(self) -> None:
        self._switch.part(3)
        kill_serfd(self.app2)

    def revive_app2(self) -> None:
        self._switch.heal(3)
        start_serfd(self.app2, 3, self._config)

    def answers(self) -> set[str]:
        """Return what a few requests to Traefik get."""
        return self.edge.host.call(_answers)


def _answers() -> set[str]:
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
