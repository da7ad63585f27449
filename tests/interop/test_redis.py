"""docs/guides/redis.md: its files and its commands, with Debian's Redis on three hosts."""

import os
import socket
import subprocess
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from functools import partial
from pathlib import Path

import pytest

from serfd.features.failover.election.rendezvous import hash_of, rank
from tests.end_to_end.hosts import Host, Switch
from tests.end_to_end.pages import COMMAND, blocks
from tests.end_to_end.processes import SERFD, AgentProcess, until, until_is

pytestmark = pytest.mark.interop("redis-server", "redis-cli", "nft")

ADDRESS, PASSWORD = "10.9.0.100", "change-this-password"
FILES = {block.language: block.text for block in blocks("guides/redis.md")}
NO_REPLICATION = """
table inet lag { chain in { type filter hook input priority 0; ip saddr %s drop; }; }
"""


class Server:
    """A host with Redis and serfd. Only directories and the network differ from the page."""

    def __init__(self, host: Host, number: int, folder: Path) -> None:
        self.host, self.number, self.name = host, number, f"db{number}"
        self._folder = folder = folder / self.name
        folder.mkdir()
        debian = Path("/etc/redis/redis.conf").read_text()
        for name, text in (
            ("redis.conf", debian + FILES["text"]),
            ("redis-role", FILES["bash"]),
            ("redis.toml", FILES["toml"]),
        ):
            for theirs in ("/etc/serfd", "/run/serfd", "/var/lib/redis", "/var/log/redis"):
                text = text.replace(theirs, str(folder))
            (folder / name).write_text(text.replace("10.0.0.", "10.9.0."))
        (folder / "redis-role").chmod(0o750)
        options = [
            f"-config-file={folder}/redis.toml",
            "-retry-join=10.9.0.1",
            "-retry-interval=1s",
        ]
        self.agent = AgentProcess(
            "serfd", self.name, [*host.prefix, SERFD], options, folder=folder, env={}
        )

    def start_redis(self) -> None:
        argv = ["redis-server", self._folder / "redis.conf", "--daemonize", "no", "--pidfile", ""]
        self.redis = subprocess.Popen([*self.host.prefix, *argv])

    def start(self) -> None:
        self.start_redis()
        self.agent.launch(f"10.9.0.{self.number}:7946", f"unix:{self._folder}/rpc")

    def shell(self, command: str) -> str:
        path = f"PATH={Path(SERFD).parent}:{os.environ['PATH']}"
        rpc = f"SERF_RPC_ADDR=unix:{self._folder}/rpc"
        return self.host.run("env", path, rpc, f"REDISCLI_AUTH={PASSWORD}", "sh", "-c", command)

    def has_replicas(self, count: int) -> bool:
        info = self.shell("redis-cli INFO replication || true")
        return "role:master" in info and info.count("state=online") == count

    def end(self) -> None:
        self.agent.kill()
        self.redis.kill()
        self.redis.wait()


def ask(*commands: str) -> list[str]:
    """Return the first line of each answer of the primary; fewer if the connection fails."""
    answers: list[str] = []
    with suppress(OSError), socket.create_connection((ADDRESS, 6379), timeout=0.5) as connection:
        connection.sendall("".join(f"{it}\r\n" for it in (f"AUTH {PASSWORD}", *commands)).encode())
        with connection.makefile() as lines:
            answers.extend(lines.readline().strip() for _ in range(1 + len(commands)))
    return answers[1:]


class Client:
    """Adds numbers to a set, and remembers those that were acknowledged."""

    def __init__(self, host: Host) -> None:
        self._host, self._next = host, 0
        self.acknowledged: list[int] = []

    def write(self, *more: str) -> bool:
        self._next += 1
        answers = self._host.call(ask, f"SADD numbers {self._next}", *more)
        if answers[:1] == [":1"]:
            self.acknowledged.append(self._next)
        return answers == [":1"] * (1 + len(more))

    def write_until(self, is_over: threading.Event) -> None:
        while not is_over.wait(0.005):
            self.write()

    def lost(self) -> list[int]:
        until("the primary accepts writes", self.write)
        asked = [f"SISMEMBER numbers {number}" for number in self.acknowledged]
        answers = until(
            "it answers",
            lambda: len(found := self._host.call(ask, *asked)) == len(asked) and found,
        )
        return [n for n, it in zip(self.acknowledged, answers, strict=True) if it != ":1"]


@pytest.fixture
def switch() -> Iterator[Switch]:
    with closing(Switch()) as made:
        made.connect(4)
        yield made


@pytest.fixture
def servers(switch: Switch, tmp_path: Path) -> Iterator[list[Server]]:
    made = [Server(host, number, tmp_path) for number, host in enumerate(switch.hosts[:3], 1)]
    for server in made:
        server.start()
    yield made
    for server in made:
        server.end()
        print(server.agent.log())


def primary_of(servers: list[Server], replicas: int) -> Server:
    def look() -> Server | None:
        holders = (each for each in servers if each.host.has(ADDRESS))
        return next((each for each in holders if each.has_replicas(replicas)), None)

    return until(f"a primary has the address and {replicas} replicas", look)


def test_no_write_that_a_replica_has_is_lost(switch: Switch, servers: list[Server]) -> None:
    client = Client(switch.hosts[3])
    db1, db2, db3 = servers
    first = primary_of(servers, 2)
    until("all are healthy", lambda: db1.shell("serfctl members").count("health=passing") == 3)
    for command, output in COMMAND.findall(FILES["console"].replace("10.0.0.", "10.9.0.")):
        until_is(command, partial(db1.shell, f"{command} || echo has failed"), output)

    # A switchover under load.
    target = db3 if first is db2 else db2
    is_over = threading.Event()
    with ThreadPoolExecutor(1) as pool:
        writing = pool.submit(client.write_until, is_over)
        try:
            until("writes are acknowledged", lambda: len(client.acknowledged) > 10)
            db1.shell(FILES["sh"].replace("db2", target.name))
            assert primary_of(servers, 2) is target
        finally:
            is_over.set()
        writing.result()
    assert client.lost() == []

    # The replica that is first in line falls behind, and the primary's machine dies.
    order = rank("redis", (), {each.name: hash_of(each.name) for each in servers})
    others = sorted((each for each in servers if each is not target), key=lambda it: order(it.name))
    current, lagging = others
    lagging.host.run("nft", NO_REPLICATION % ADDRESS)
    for _ in range(149):
        until("a write is acknowledged", client.write)
    until("the other replica has them", lambda: client.write("WAIT 1 400"))
    switch.part(target.number)
    target.end()
    lagging.host.run("nft", "flush ruleset")
    assert primary_of(others, 1) is current
    assert client.lost() == []

    # The primary's Redis crashes, and is back at once with less data.
    until("the replica has all", lambda: client.write("WAIT 1 400"))
    current.redis.kill()
    current.redis.wait()
    current.start_redis()
    assert primary_of([lagging], 1) is lagging
    assert client.lost() == []
