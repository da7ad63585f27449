"""The ways in which a machine lists the backends, and how a client reads each.

`read` returns the names that are listed, or None for an error or a file that does not exist.
"""

import re
import struct
from pathlib import Path

CLIENT = "127.0.0.1"


class File:
    def __init__(self, plugin, **settings):
        self._plugin, self._settings = plugin, settings

    def tables(self, folder):
        target = str(folder / "backends")
        return {self._plugin: {"target": target, "tags": {"pool": "web"}, **self._settings}}

    def read(self, machine):
        try:
            return _names((machine.folder / "backends").read_bytes())
        except FileNotFoundError:
            return None


class Http:
    def __init__(self, path):
        self._path = path

    def tables(self, folder):
        return {"http": {"ui": False, "consul": {}}}

    def read(self, machine):
        if (body := self._get(machine, self._path)) is not None:
            return _names(body)
        if self._get(machine, "/ready") is None:
            return None
        body = self._get(machine, self._path)  # each request takes time, in which trust may return
        return frozenset() if body is None else _names(body)  # who is ready must list them

    def _get(self, machine, path):
        client = machine.daemon.ports.connect("127.0.0.1:7380", CLIENT, machine.settle)
        client.send(f"GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n".encode())
        head, _, body = client.received.partition(b"\r\n\r\n")
        client.close()
        assert head[9:12] in (b"200", b"503"), client.received
        return body if head[9:12] == b"200" else None


class Dns:
    _SERVICE = b"\3web\7service\4serf\10internal\0"
    _QUERY = struct.pack("!6H", 1, 0, 1, 0, 0, 0) + _SERVICE + struct.pack("!2H", 33, 1)
    _SERVFAIL = 2

    def tables(self, folder):
        return {"dns": {}}

    def read(self, machine):
        """Ask for SRV records over TCP, where all of them fit."""
        client = machine.daemon.ports.connect("127.0.0.1:7353", CLIENT, machine.settle)
        client.send(len(self._QUERY).to_bytes(2) + self._QUERY)
        answer = client.received[2:]
        client.close()
        return None if answer[3] & 15 == self._SERVFAIL else _names(answer)


def _names(content):
    return frozenset(name.decode() for name in re.findall(rb"\bn\d+\b", content))


_TARGETS = "/v1/prometheus/targets?port=80&tag=pool:web"
_WORKING = {"statuses": ["alive"], "exclude": ["health=critical", "health=maint"]}
_WORKING_QUERY = "status=alive&exclude=health=critical&exclude=health=maint"

OUTPUTS = {
    "template": File("template", template=str(Path(__file__).with_name("backends.j2"))),
    "hosts": File("hosts", statuses=["alive"]),  # as a pool
    "prometheus_sd": File("prometheus_sd", port=80),
    "dns": Dns(),
    "consul": Http("/v1/health/service/web?passing"),
    "targets": Http(_TARGETS),
}
MONITORING = {"prometheus_sd", "targets"}
"""The outputs that keep a failed backend by default."""
FILTERED = OUTPUTS | {
    "hosts": File("hosts", **_WORKING),
    "prometheus_sd": File("prometheus_sd", port=80, **_WORKING),
    "targets": Http(f"{_TARGETS}&{_WORKING_QUERY}"),
}
"""The same outputs, with the keys that make each list only the backends that work."""
