"""A container engine on virtual time.

Its answers are those of Podman 4.3.1, without most fields that the plugin does not read. As Docker,
it differs where Docker 20.10 does: in the list, in bindings, in networks and in events. With
`is_podman_5`, it stops containers as Podman 5.8.2 does.
"""

import errno
import hashlib
import json
from datetime import UTC, datetime
from functools import partial

from twisted.internet.error import ConnectError
from twisted.internet.testing import StringTransport
from twisted.python.failure import Failure

from plugins.containers import Plugin

SOCKET = "/run/mock-engine.sock"
EVENTS = "/events?filters=%7B%22type%22%3A%5B%22container%22%5D%7D"
NETWORK_EVENTS = EVENTS.replace("container", "network")
NETWORKS = {
    "bridge": ("bridge", "172.17.0.0/16"), "lan": ("macvlan", "192.0.2.0/24"),
    "internal": ("bridge", "172.18.0.0/16"),
}  # fmt: skip
_HEAD = (
    "HTTP/1.1 {}\r\nApi-Version: 1.41\r\nContent-Type: application/json\r\n"
    "Server: Libpod/4.3.1 (linux)\r\nTransfer-Encoding: chunked\r\n\r\n"
)
_LISTED = ("running", "paused")
_DOCKER_HEALTH = {"": "", "starting": " (health: starting)"}


class MockEngine:
    """Tests change `containers` through methods, which also send the engine's events."""

    def __init__(self, *, is_docker=False):
        self.is_docker = is_docker
        self.is_podman_5 = False
        self.containers = {}
        self.requests = []
        self.connections = []
        self.readers = set()
        """The file descriptors that the plugin waits for."""
        self.error = 0
        """The errno with which connections fail."""
        self.answers = {}
        """Status and body by how the path begins, instead of the right ones; None: no answer."""
        self.list_takes = 0.0
        """Seconds until the list of containers is sent."""
        self.is_silent = False
        """Whether events are lost."""
        self.is_listening_to_checks = True
        self.wall_clock = lambda: 0.0
        self.past = []
        """The events of containers: Docker keeps them in memory, and Podman in its journal."""
        self.boots = 0
        self._last_event_at = 0.0

    def attach(self, reactor):
        """Let a virtual reactor's sockets lead here."""
        reactor.connectUNIX = partial(self._connect, reactor)
        reactor.connectTCP = partial(self._connect_check, reactor)
        reactor.addReader, reactor.removeReader = self.readers.add, self.readers.remove

    def plugin(self):
        """Return the class of the plugin, with a reactor whose unix sockets lead here."""
        engine = self

        class Containers(Plugin):
            def __init__(self, agent, settings):
                engine.attach(agent.reactor)
                engine.wall_clock = agent.wall_clock
                self.agent = agent
                super().__init__(agent, settings)

            def boot_id(self):
                return f"boot {engine.boots}"

        return Containers

    def run(self, name, labels={}, *, ports={"80/tcp": 8080}, env=(), health="", **more):  # noqa: B006
        """Start a container; a published port is a number, or an address and a number.

        `more`: its `network` mode, its addresses by `networks`, and further keys of its `config`.
        """
        self.containers[name] = {
            "id": hashlib.sha256(f"{name} {len(self.requests)}".encode()).hexdigest(),
            "labels": labels, "ports": ports, "env": env, "health": health, "network": "bridge",
            "state": "running", "networks": {"bridge": "172.17.0.2"}, "config": {},
            "began_at": self.wall_clock(), **more,
        }  # fmt: skip
        for action in ("create", "init", "start"):
            self.event(action, name)

    def change(self, name, action, **changes):
        self.containers[name].update(changes)
        self.event(action, name)

    def end(self, name, status=0, **more):
        """Let a container's process exit."""
        more = {"state": "exited", "status": status, "ended_at": self.wall_clock(), **more}
        self.change(name, "die", **more)
        if not self.is_docker:
            self.event("cleanup", name)

    def stop(self, name, status=137):
        """Do what `docker stop` and `podman stop` do."""
        is_running = self.containers[name]["state"] != "exited"
        self.containers[name]["is_marked"] = True
        if is_running and self.is_docker:
            self.event("kill", name, signal="15")
        if is_running:
            self.end(name, status)
        if is_running if self.is_docker else not self.is_podman_5:
            self.event("stop" if self.is_docker else "cleanup", name)

    def signal(self, name, number):
        """Do what `docker kill --signal` and `podman kill --signal` do."""
        self.containers[name]["is_marked"] = True
        self.event("kill", name, **({"signal": str(number)} if self.is_docker else {}))

    def shut_down(self, status, *, has_socket_unit):
        """Do what dockerd does on SIGTERM; systemd's socket leaves new requests waiting."""
        if has_socket_unit:
            self.answers["/"] = None
        else:
            self.error = errno.ECONNREFUSED
        for name, each in self.containers.items():
            if each["state"] == "running":
                self.stop(name, status)

    def start(self, name, *, by_policy=False):
        """Start a container again."""
        restarts = self.containers[name].get("restarts", 0) + 1 if by_policy else 0
        now, self.containers[name]["is_marked"] = self.wall_clock(), False
        self.change(name, "start", state="running", status=0, began_at=now, restarts=restarts)

    def remove(self, name):
        self.event("destroy" if self.is_docker else "remove", name)
        del self.containers[name]

    def connect(self, name, **networks):
        """Put a container into exactly these networks."""
        found = self.containers[name]
        found["networks"] = networks
        actor = {"ID": found["id"], "Attributes": {"name": name}}
        if self.is_docker:
            actor = {"ID": "6fe9a6", "Attributes": {"container": found["id"], "name": "bridge"}}
        event = {"Type": "network", "Action": "connect" if networks else "disconnect"}
        self.send_events(json.dumps({**event, "Actor": actor}).encode() + b"\n", NETWORK_EVENTS)

    def event(self, action, name, **more):
        found, now = self.containers[name], self.wall_clock()
        now = self._last_event_at = max(now, self._last_event_at + 1e-6)
        attributes = {"containerExitCode": "0", "name": name, **found["labels"], **more}
        event = {
            "status": action, "id": found["id"], "from": "localhost/busybox:latest",
            "Type": "container", "Action": action,
            "Actor": {"ID": found["id"], "Attributes": attributes},
            "scope": "local", "time": int(now), "timeNano": int(now * 1e9),
        }  # fmt: skip
        self.past.append(json.dumps(event).encode() + b"\n")
        if not self.is_silent:
            self.send_events(self.past[-1])

    def send_events(self, data, path=EVENTS):
        for each in self.connections:
            if each.path == path:
                each.send(_chunk(data[:40]) + _chunk(data[40:]))

    def crash(self):
        self.error = errno.ECONNREFUSED
        if self.is_docker:
            self.past.clear()
        for each in list(self.connections):
            each.loseConnection()

    def answer(self, path):
        """Return the bytes of a response."""
        self.requests.append(path)
        for start, answer in self.answers.items():
            if path.startswith(start):
                return b"" if answer is None else _response(*answer)
        if path in (EVENTS, NETWORK_EVENTS):
            return _HEAD.format("200 OK").encode()
        if path.startswith("/events?since="):
            return _response(200, b"".join(self.past))
        if path == "/_ping" or (path == "/libpod/_ping" and not self.is_docker):
            return _response(200, b"OK")
        if path.startswith("/networks"):
            name = path.removeprefix("/networks").lstrip("/")
            return _response(200, _network(name) if name else [*map(_network, NETWORKS)])
        if path == "/containers/json":
            listed = [it for it in self.containers.items() if it[1]["state"] in _LISTED]
            return _response(200, [self._summary(*each) for each in listed])
        if path.startswith("/containers/json?all=true"):
            return _response(200, [self._summary(*each) for each in self.containers.items()])
        for name, each in self.containers.items():
            if path == f"/containers/{each['id']}/json":
                return _response(200, self._details(name, each))
            if path == f"/v4.0.0/libpod/containers/{each['id']}/json" and not self.is_docker:
                mark = {"StoppedByUser": True} if self.is_podman_5 and each.get("is_marked") else {}
                return _response(200, {"State": {"Status": each["state"], **mark}})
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
            "Ports": ports, "Labels": found["labels"], "Status": status,
            "State": found.get("listed_as") or found["state"],
            "NetworkSettings": {"Networks": None}, "Mounts": [], "Name": "", "Config": None,
        }  # fmt: skip

    def _details(self, name, found):
        state = {
            "Status": found["state"],
            "Running": found["state"] != "exited",
            "ExitCode": found.get("status", 0),
            "OOMKilled": found.get("is_oom", False),
            "Error": found.get("error", ""),
            "StartedAt": _time(found["began_at"]),
            "FinishedAt": _time(found.get("ended_at", 0)),
        }
        state["Pid"] = found.get("pid", 0)
        if found["health"] or not self.is_docker:
            state["Health"] = {"Status": found["health"], "FailingStreak": 0, "Log": None}
        ports = {port: self._bindings(published) for port, published in found["ports"].items()}
        is_cut_off = self.is_docker and (
            "bridge" not in found["networks"] or found["state"] not in _LISTED
        )
        chosen = {port: [{"HostIp": "", "HostPort": ""}] for port in ports if ports[port]}
        return {
            "Id": found["id"], "State": state, "Name": f"/{name}", "ExecIDs": [],
            "RestartCount": found.get("restarts", 0),
            "HostConfig": {
                "NetworkMode": found["network"], "Links": None, "PortBindings": chosen,
                "RestartPolicy": {"Name": found.get("policy", "")},
            },
            "Config": {
                "ExposedPorts": {port: {} for port in ports} or None,
                "Env": [*found["env"], "TERM=xterm", "container=podman"],
                "Image": "localhost/busybox:latest", "Labels": found["labels"] or None,
                **found["config"],
            },
            "NetworkSettings": {
                "Ports": {} if found["network"] == "host" or is_cut_off else ports,
                "Networks": {key: {"IPAddress": ip} for key, ip in found["networks"].items()},
            },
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
            delay = self._engine.list_takes if self.path == "/containers/json" else 0.0
            self._reactor.callLater(0.001 + delay, self._protocol.dataReceived, data)

    def loseConnection(self):
        if self in self._engine.connections:
            self._engine.connections.remove(self)
            self._reactor.callLater(0.002, self._protocol.connectionLost)

    disconnect = loseConnection


def _time(seconds):
    if not seconds:
        return "0001-01-01T00:00:00Z"
    return datetime.fromtimestamp(seconds, UTC).strftime("%Y-%m-%dT%H:%M:%S.%f000Z")


def _network(name):
    driver, subnet = NETWORKS[name]
    ipam = {"Driver": "default", "Config": [{"Subnet": subnet}]}
    return {"Name": name, "Driver": driver, "Internal": name == "internal", "IPAM": ipam}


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
