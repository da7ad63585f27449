"""A container engine on virtual time.

Its answers are those of Podman 4.3.1, without most fields that the plugin does not read. As Docker,
it differs where Docker's API reference does: in the list, in bindings and in events of health.
"""

import errno
import hashlib
import json
from functools import partial

from twisted.internet.error import ConnectError
from twisted.internet.testing import StringTransport
from twisted.python.failure import Failure

from plugins.containers import Plugin

SOCKET = "/run/mock-engine.sock"
EVENTS = "/events?filters=%7B%22type%22%3A%5B%22container%22%5D%7D"
_HEAD = (
    "HTTP/1.1 {}\r\nApi-Version: 1.41\r\nContent-Type: application/json\r\n"
    "Server: Libpod/4.3.1 (linux)\r\nTransfer-Encoding: chunked\r\n\r\n"
)
_DOCKER_HEALTH = {"": "", "starting": " (health: starting)"}


class MockEngine:
    """Tests change `containers` through methods, which also send the engine's events."""

    def __init__(self, *, is_docker=False):
        self.is_docker = is_docker
        self.containers = {}
        self.requests = []
        self.connections = []
        self.readers = set()
        """The file descriptors that the plugin waits for."""
        self.error = 0
        """The errno with which connections fail."""
        self.answers = {}
        """Status and body by how the path begins, instead of the right ones; None: no answer."""
        self.is_silent = False
        """Whether events are lost."""
        self.is_listening_to_checks = True

    def plugin(self):
        """Return the class of the plugin, with a reactor whose unix sockets lead here."""
        engine = self

        class Containers(Plugin):
            def __init__(self, agent, settings):
                agent.reactor.connectUNIX = partial(engine._connect, agent.reactor)
                agent.reactor.connectTCP = partial(engine._connect_check, agent.reactor)
                agent.reactor.addReader = engine.readers.add
                agent.reactor.removeReader = engine.readers.remove
                self.agent = agent
                super().__init__(agent, settings)

        return Containers

    def run(self, name, labels={}, *, ports={"80/tcp": 8080}, env=(), health="", network="bridge"):  # noqa: B006
        """Start a container; a published port is a number, or an address and a number."""
        self.containers[name] = {
            "id": hashlib.sha256(f"{name} {len(self.requests)}".encode()).hexdigest(),
            "labels": labels, "ports": ports, "env": env, "health": health, "network": network,
            "state": "running",
        }  # fmt: skip
        for action in ("create", "init", "start"):
            self.event(action, name)

    def change(self, name, action, **changes):
        self.containers[name].update(changes)
        self.event(action, name)

    def end(self, name):
        self.change(name, "die", state="exited")
        self.event("cleanup", name)

    def event(self, action, name):
        found = self.containers[name]
        attributes = {"containerExitCode": "0", "name": name, "podId": "", **found["labels"]}
        event = {
            "status": action, "id": found["id"], "from": "localhost/busybox:latest",
            "Type": "container", "Action": action,
            "Actor": {"ID": found["id"], "Attributes": attributes},
            "scope": "local", "time": 1798255720, "timeNano": 1798255720570978583,
        }  # fmt: skip
        if not self.is_silent:
            self.send_events(json.dumps(event).encode() + b"\n")

    def send_events(self, data):
        for each in self.connections:
            if each.path == EVENTS:
                each.send(_chunk(data[:40]) + _chunk(data[40:]))

    def crash(self):
        self.error = errno.ECONNREFUSED
        for each in list(self.connections):
            each.loseConnection()

    def answer(self, path):
        """Return the bytes of a response."""
        self.requests.append(path)
        for start, answer in self.answers.items():
            if path.startswith(start):
                return b"" if answer is None else _response(*answer)
        if path == EVENTS:
            return _HEAD.format("200 OK").encode()
        if path == "/_ping":
            return _response(200, b"OK")
        if path == "/containers/json":
            listed = [it for it in self.containers.items() if it[1]["state"] != "exited"]
            return _response(200, [self._summary(*each) for each in listed])
        for name, each in self.containers.items():
            if path == f"/containers/{each['id']}/json":
                return _response(200, self._details(name, each))
        return _response(404, {"cause": "no such container", "message": "no", "response": 404})

    def _bindings(self, published):
        if published is None:
            return None
        if isinstance(published, tuple):
            return [{"HostIp": published[0], "HostPort": str(published[1])}]
        if self.is_docker:
            return [
                {"HostIp": "::", "HostPort": str(published + 1000)},
                {"HostIp": "0.0.0.0", "HostPort": str(published)},
            ]
        return [{"HostIp": "", "HostPort": str(published)}]

    def _summary(self, name, found):
        status, health = "Up 2 seconds", found["health"]
        if self.is_docker:
            status += _DOCKER_HEALTH.get(health, f" ({health})")
        ports = [
            {"PrivatePort": int(port[:-4]), "PublicPort": int(it["HostPort"]), "Type": port[-3:]}
            for port, published in found["ports"].items()
            for it in self._bindings(published) or ()
        ]
        return {
            "Id": found["id"], "Names": [f"/{name}"], "Image": "localhost/busybox:latest",
            "Ports": ports, "Labels": found["labels"], "State": found["state"], "Status": status,
            "NetworkSettings": {"Networks": None}, "Mounts": [], "Name": "", "Config": None,
        }  # fmt: skip

    def _details(self, name, found):
        state = {
            "Status": found["state"],
            "Running": found["state"] != "exited",
        }
        state["Pid"] = found.get("pid", 0)
        if found["health"] or not self.is_docker:
            state["Health"] = {"Status": found["health"], "FailingStreak": 0, "Log": None}
        ports = {port: self._bindings(published) for port, published in found["ports"].items()}
        return {
            "Id": found["id"], "State": state, "Name": f"/{name}", "ExecIDs": [],
            "HostConfig": {"NetworkMode": found["network"], "Links": None},
            "Config": {
                "ExposedPorts": {port: {} for port in ports} or None,
                "Env": [*found["env"], "TERM=xterm", "container=podman"],
                "Image": "localhost/busybox:latest", "Labels": found["labels"] or None,
            },
            "NetworkSettings": {"Ports": {} if found["network"] == "host" else ports},
        }  # fmt: skip

    def _connect(self, reactor, path, factory, **_):
        error = self.error if path == SOCKET else errno.ENOENT
        if error:
            return _refuse(factory, error)
        self.connections.append(_Connection(self, reactor, factory))
        return self.connections[-1]

    def _connect_check(self, reactor, host, port, factory, **_):
        self.requests.append(f"{host}:{port}")
        if not self.is_listening_to_checks:
            return _refuse(factory, errno.ECONNREFUSED)
        return _Connection(self, reactor, factory)


class _Connection(StringTransport):
    dataBuffer = b""

    def __init__(self, engine, reactor, factory):
        super().__init__()
        self._engine, self._reactor, self.path = engine, reactor, ""
        self._protocol = factory.buildProtocol(None)
        self._protocol.makeConnection(self)

    def write(self, data):
        self.path = data.split()[1].decode()
        self.send(self._engine.answer(self.path))

    def send(self, data):
        if data:
            self._reactor.callLater(0.001, self._protocol.dataReceived, data)

    def loseConnection(self):
        if self in self._engine.connections:
            self._engine.connections.remove(self)
            self._reactor.callLater(0.002, self._protocol.connectionLost)

    disconnect = loseConnection


def _refuse(factory, number):
    why = {errno.EACCES: "Permission denied", errno.ENOENT: "No such file or directory"}
    error = ConnectError(number, why.get(number, "Connection refused"))
    factory.clientConnectionFailed(None, Failure(error))
    return _Refused()


class _Refused:
    def disconnect(self):
        pass


def _chunk(data):
    return b"%x\r\n%s\r\n" % (len(data), data) if data else b""


def _response(status, body):
    data = body if isinstance(body, bytes) else json.dumps(body).encode() + b"\n"
    return _HEAD.format(f"{status} Reason").encode() + _chunk(data) + b"0\r\n\r\n"
