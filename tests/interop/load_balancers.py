"""HAProxy and nginx configured by serfd's plugin `template`: backends, programs, and traffic."""

import asyncio
import http.client
import os
import signal
import subprocess
import threading
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, NamedTuple

from tests.end_to_end.processes import LIMIT, free_port, until
from tests.programs import require

EXAMPLES = Path(__file__).parents[2] / "conf/templates"
CLIENTS = 3


class Backends:
    """Small HTTP servers in one thread; each answers with its port number."""

    def __init__(self, count: int) -> None:
        self.ports: list[int] = []
        self._loop = asyncio.new_event_loop()
        self._servers: dict[int, asyncio.Server] = {}
        self._thread = threading.Thread(target=self._loop.run_forever, daemon=True)
        self._thread.start()
        for _ in range(count):
            self.ports.append(self._call(self._open()))

    def fail(self, ports: Sequence[int]) -> None:
        """Stop listening on these ports."""
        for port in ports:
            self._call(self._close(port))

    def end(self) -> None:
        self.fail(list(self._servers))
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join(LIMIT)

    def _call(self, work: Any) -> Any:
        return asyncio.run_coroutine_threadsafe(work, self._loop).result(LIMIT)

    async def _open(self) -> int:
        async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            port = writer.get_extra_info("sockname")[1]
            try:
                while (await reader.readuntil(b"\r\n\r\n")).startswith((b"GET", b"OPTIONS")):
                    body = str(port).encode()
                    head = f"HTTP/1.1 200 OK\r\nContent-Length: {len(body)}\r\n\r\n"
                    writer.write(head.encode() + body)
                    await writer.drain()
            except asyncio.IncompleteReadError, ConnectionError:
                writer.close()  # the client has disconnected

        server = await asyncio.start_server(answer, "127.0.0.1", 0, backlog=512)
        port: int = server.sockets[0].getsockname()[1]
        self._servers[port] = server
        return port

    async def _close(self, port: int) -> None:
        self._servers.pop(port).close()


class Answer(NamedTuple):
    """The answer to one request."""

    started: float
    status: int
    """0 if there was no answer."""
    members: str
    """The number of members in the configuration that served the request."""
    body: str


class Traffic:
    """Clients that send one request after another, each over a new connection."""

    def __init__(self, port: int) -> None:
        self.answers: list[Answer] = []
        self._port = port
        self._running = True
        self._clients = [threading.Thread(target=self._ask, daemon=True) for _ in range(CLIENTS)]
        for client in self._clients:
            client.start()

    def end(self) -> None:
        self._running = False
        for client in self._clients:
            client.join(LIMIT)

    def since(self, count: int) -> list[Answer]:
        """Return the answers after the first `count`."""
        return self.answers[count:]

    def wait_for_members(self, members: int) -> None:
        """Wait until a configuration with `members` members served the last hundred requests."""

        def settled() -> bool:
            last = self.answers[-100:]
            return len(last) == 100 and {each.members for each in last} == {str(members)}

        until(f"a configuration with {members} members serves all requests", settled)

    def more(self, count: int) -> list[Answer]:
        """Wait for at least `count` answers to requests that start from now on, and return them."""
        now, seen = time.monotonic(), len(self.answers)

        def fresh() -> list[Answer]:
            return [each for each in self.since(seen) if each.started > now]

        until(f"{count} more answers", lambda: len(fresh()) >= count)
        return fresh()

    def _ask(self) -> None:
        while self._running:
            started = time.monotonic()
            connection = http.client.HTTPConnection("127.0.0.1", self._port, timeout=10)
            try:
                connection.request("GET", "/", headers={"Connection": "close"})
                response = connection.getresponse()
                members = response.getheader("X-Members", "")
                body = response.read().decode()
                self.answers.append(Answer(started, response.status, members, body))
            except (OSError, http.client.HTTPException) as error:
                self.answers.append(Answer(started, 0, "", repr(error)))
            finally:
                connection.close()


@dataclass
class Balancer:
    """A load balancer, with the changes that a test makes to its example configuration."""

    name: str
    folder: Path
    port: int
    example: str
    changes: Mapping[str, str]
    argv: Sequence[str]
    check: Sequence[str]
    reload: str

    @property
    def target(self) -> Path:
        return self.folder / f"{self.name}.conf"

    @property
    def reloads(self) -> int:
        """The number of reloads without an error."""
        path = self.folder / f"{self.name}.reloads"
        return len(path.read_text().splitlines()) if path.exists() else 0

    def settings(self) -> dict[str, object]:
        """Write the template, and return the settings of the plugin."""
        source = (EXAMPLES / self.example).read_text()
        for old, new in self.changes.items():
            assert source.count(old) == 1, f"{self.example}: {old!r}"
            source = source.replace(old, new)
        template = self.folder / f"{self.name}.j2"
        template.write_text(source)
        return {
            "plugin": "template",
            "template": str(template),
            "target": str(self.target),
            "check": self.check,
            "reload": f"{self.reload} && echo done >> {self.folder}/{self.name}.reloads",
        }

    @contextmanager
    def running(self) -> Iterator[None]:
        """Run the program with its current configuration; then kill it and its children."""
        with (self.folder / f"{self.name}.log").open("wb") as log:
            process = subprocess.Popen(
                self.argv, stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True
            )
        try:
            yield
        finally:
            print((self.folder / f"{self.name}.log").read_text()[-3000:])
            os.killpg(process.pid, signal.SIGKILL)
            process.wait(LIMIT)


def haproxy(folder: Path) -> Balancer:
    program, port = require("haproxy"), free_port()
    pid, target = folder / "haproxy.pid", folder / "haproxy.conf"
    return Balancer(
        "haproxy",
        folder,
        port,
        "haproxy.cfg.j2",
        {
            "log /dev/log local0": "log stderr local0 notice",
            "/run/haproxy/admin.sock": f"{folder}/admin.sock",
            "bind /run/haproxy/web.sock": f"bind {folder}/web.sock",
            "/run/haproxy/web.sock send-proxy": f"{folder}/web.sock send-proxy",
            "bind :80": f"bind 127.0.0.1:{port}\n"
            "    http-response set-header X-Members {{ members | length }}",
        },
        [program, "-W", "-f", str(target), "-p", str(pid)],
        [program, "-c", "-dW", "-f", "{}"],  # a warning is an error
        f"kill -USR2 $(cat {pid})",
    )


def nginx(folder: Path) -> Balancer:
    program, port = require("nginx"), free_port()
    target = folder / "nginx.conf"
    return Balancer(
        "nginx",
        folder,
        port,
        "nginx.conf.j2",
        {
            "/run/nginx.pid": f"{folder}/nginx.pid",
            "/var/log/nginx/error.log": f"{folder}/nginx.error.log",
            "access_log /var/log/nginx/access.log": "access_log off",
            "listen 80;": f"listen 127.0.0.1:{port};\n"
            "        add_header X-Members {{ members | length }} always;",
        },
        [program, "-c", str(target), "-g", "daemon off;"],
        [program, "-t", "-q", "-c", "{}"],
        f"{program} -c {target} -s reload",
    )
