"""Render a template of services, and let the real program check the file."""

import re
import socket

from msgspec.structs import replace

from serfd.features.toolkit.host_names import HostNames
from serfd.hooks import Backends, Service
from tests.end_to_end.processes import run
from tests.plugins.values import bundled, member

KEY, ACCEPT = b"dGhlIHNhbXBsZSBub25jZQ==\r\n", b"s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\n"
"""The example of a WebSocket's handshake in RFC 6455."""


def getaddrinfo(name, port, **options):
    if name != "web.example":
        raise socket.gaierror(socket.EAI_NONAME, "unknown")
    return [(0, 0, 0, "", ("10.0.0.99", 0))]


def host(name, number, *instances, tags=None):
    services = tuple(Service(**{"id": "web", "name": "web", **each}) for each in instances)
    return replace(member(name, number, tags), services=services)


def written(balancer, members, template=""):
    """Write the file, let the program check it, and return its servers."""
    path = template or str(balancer.settings()["template"])
    backends = Backends(HostNames(getaddrinfo))
    render = bundled("template").Template(path, service="web", backends=backends).render
    balancer.target.write_bytes(render(members, member("first", 9), None))
    checked = run(*(part.replace("{}", str(balancer.target)) for part in balancer.check))
    assert checked.returncode == 0, checked.stderr
    assert "[warn]" not in checked.stderr  # nginx has no option that makes a warning an error
    found = re.findall(r"server .*?(\S+:\d+) weight.(\d+)", balancer.target.read_text())
    return [(address, int(weight)) for address, weight in found]
