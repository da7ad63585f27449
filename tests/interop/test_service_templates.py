"""The bundled templates and the tutorial's, with a service, judged by HAProxy and nginx."""

import http.client
import os
import re
import select
import socket
import tomllib
from collections import Counter
from contextlib import suppress
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from tests.end_to_end.pages import blocks
from tests.end_to_end.processes import LIMIT, run, until
from tests.interop import load_balancers
from tests.interop.load_balancers import haproxy, nginx
from tests.interop.service_templates import ACCEPT, KEY, host, written
from tests.plugins.values import member
from tests.programs import require

pytestmark = pytest.mark.interop("haproxy", "nginx")

TUTORIAL = Path(__file__).parents[2] / "docs/start/tutorial.md"
ODD = ("a b", "a_b", "x" * 255, "#", "{{ 1 }}", "};", '"', "$HOME", "\\", "é", "'", "newest-worker")


@pytest.mark.parametrize("kind", ["haproxy", "nginx", "tutorial"])
def test_no_instance_can_make_a_balancer_refuse_the_file(kind, tmp_path):
    balancer, template = (nginx if kind == "nginx" else haproxy)(tmp_path), ""
    if kind == "tutorial":
        template = str(tmp_path / "tutorial.j2")
        Path(template).write_text(TUTORIAL.read_text().split("```jinja\n")[1].split("```")[0])
    members = [
        host("two", 1, {"id": "a", "port": 9000}, {"id": "b", "port": 9001, "weight": 65535}),
        host("two:a", 2, {"port": 9000, "weight": 32768}),
        host("portless", 3, {}),
        host("unknown", 4, {"port": 80, "address": "nowhere.example"}),
        host("named", 5, {"port": 80, "address": "web.example"}),
        host("six", 6, {"port": 80, "address": "fd00::6"}),
        host("mapped", 6, {"port": 80, "address": "::ffff:10.0.0.6"}),
        host("ill", 7, {"port": 80, "health": "critical"}),
        host("idle", 7, {"port": 80, "health": "warning", "warning_weight": 0}),
        *(host(name, 8, *({"id": each, "port": 81} for each in ODD)) for name in ODD),
    ]
    assert written(balancer, members, template) == [
        ("10.0.0.1:9000", 1), ("10.0.0.1:9001", 256), ("10.0.0.2:9000", 128), ("10.0.0.99:80", 1),
        ("[fd00::6]:80", 1), ("[::ffff:10.0.0.6]:80", 1), *[("10.0.0.8:81", 1)] * len(ODD) ** 2,
    ]  # fmt: skip


def test_a_service_without_ports_is_at_the_tag_or_at_8080(tmp_path):
    declared = [host("a", 1, {}), host("b", 2, {}, tags={"port": "81"})]
    assert written(haproxy(tmp_path), declared) == [("10.0.0.1:8080", 1), ("10.0.0.2:81", 1)]
    ports = ({}, {"port": "81"}, {"port": "99999"})
    by_tags = [member(f"n{n}", n, {"role": "web", **tag}) for n, tag in enumerate(ports, 1)]
    assert written(haproxy(tmp_path), by_tags) == [("10.0.0.1:8080", 1), ("10.0.0.2:81", 1)]


def answer(balancer):
    connection = http.client.HTTPConnection("127.0.0.1", balancer.port, timeout=10)
    with suppress(ConnectionRefusedError):
        connection.request("GET", "/", headers={"Connection": "close"})
        with connection.getresponse() as response:
            return response.status, response.read().decode()
    return None


@pytest.mark.parametrize(("make", "status"), [(haproxy, 503), (nginx, 502)])
def test_without_any_instance_a_balancer_runs_and_answers_with_an_error(make, status, tmp_path):
    balancer = make(tmp_path)
    assert written(balancer, []) == []
    with balancer.running():
        assert until("it answers", lambda: answer(balancer))[0] == status


@pytest.mark.parametrize("make", [haproxy, nginx])
def test_requests_are_shared_by_weight(make, tmp_path):
    balancer, servers = make(tmp_path), load_balancers.Backends(2)
    light, heavy = ({"id": str(it), "port": it, "address": "127.0.0.1"} for it in servers.ports)
    warned = {**heavy, "weight": 9, "health": "warning", "warning_weight": 3}
    try:
        written(balancer, [host("n1", 1, light, warned)])
        with balancer.running():
            until("it answers", lambda: answer(balancer))
            shares = Counter(answer(balancer)[1] for _ in range(80))
    finally:
        servers.end()
    assert 15 <= shares[light["id"]] <= 25
    assert shares[light["id"]] + shares[heavy["id"]] == 80


def test_a_server_has_its_members_name_on_the_balancer_itself_too(tmp_path):
    balancer = haproxy(tmp_path)
    written(balancer, [host("first", 9, {"port": 80}), host("second", 2, {"port": 80})])
    names = re.findall(r"^ +server (\S+)", balancer.target.read_text(), re.M)
    assert names == ["newest-worker", "first", "second"]


@pytest.mark.slow
@pytest.mark.parametrize("make", [haproxy, nginx])
def test_a_websocket_outlasts_the_timeouts_of_requests(make, tmp_path):
    balancer = make(tmp_path)
    short = {"timeout client 30s": "timeout client 1s", "timeout server 30s": "timeout server 1s"}
    if make is nginx:
        short = {"http {": "http {\n    proxy_read_timeout 1s;"}
    balancer.changes = {**balancer.changes, **short}
    upgrade = b"Upgrade: websocket\r\nConnection: upgrade\r\n"
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.settimeout(LIMIT)
        written(
            balancer, [host("n1", 1, {"port": server.getsockname()[1], "address": "127.0.0.1"})]
        )
        with balancer.running(), until("it listens", lambda: connected(balancer)) as client:
            client.sendall(
                b"GET / HTTP/1.1\r\nHost: a\r\nSec-WebSocket-Key: " + KEY + upgrade + b"\r\n"
            )
            request = b""
            while not request:  # HAProxy's checks send nothing
                served = server.accept()[0]
                with suppress(ConnectionResetError):
                    request = served.recv(9999)
                if not request:
                    served.close()
            with served:
                assert {*upgrade.lower().split(b"\r\n")} <= {*request.lower().split(b"\r\n")}
                served.sendall(
                    b"HTTP/1.1 101 OK\r\nSec-WebSocket-Accept: " + ACCEPT + upgrade + b"\r\n"
                )
                assert client.recv(9999).startswith(b"HTTP/1.1 101")
                assert not select.select([client], [], [], 1.5)[0], "it was closed"
                served.sendall(b"frame")
                assert client.recv(9) == b"frame"


def connected(balancer):
    with suppress(ConnectionRefusedError):
        return socket.create_connection(("127.0.0.1", balancer.port), LIMIT)
    return None


def test_nginx_ends_connections_with_a_response_while_a_reload_is_announced(tmp_path):
    balancer, servers = nginx(tmp_path), load_balancers.Backends(1)
    with TemporaryDirectory() as folder:
        Path(folder).chmod(0o755)  # for nginx's workers
        closing = Path(folder, "closing")
        balancer.changes = {**balancer.changes, "/run/serfd/closing": str(closing)}
        written(balancer, [host("n1", 1, {"port": servers.ports[0], "address": "127.0.0.1"})])
        connection, found = http.client.HTTPConnection("127.0.0.1", balancer.port, timeout=10), []
        try:
            with balancer.running():
                until("it answers", lambda: answer(balancer))
                for _ in range(2):
                    connection.request("OPTIONS", "/")
                    with connection.getresponse() as response:
                        found.append((int(response.read()), response.getheader("Connection")))
                    closing.touch()
        finally:
            servers.end()
    assert found == [(servers.ports[0], "keep-alive"), (servers.ports[0], "close")]


def test_nginx_keeps_no_connection_to_a_backend(tmp_path):
    """Since 1.29.7 it does by default, and sends requests into those of a dead host."""
    balancer = nginx(tmp_path)
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.settimeout(LIMIT)
        written(
            balancer, [host("n1", 1, {"port": server.getsockname()[1], "address": "127.0.0.1"})]
        )
        with balancer.running(), until("it listens", lambda: connected(balancer)) as client:
            client.sendall(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n")
            with server.accept()[0] as served:
                assert b"\r\nconnection: close\r\n" in served.recv(9999).lower()


@pytest.mark.parametrize(("server", "status"), [("10.0.0.2:8080", 0), ("10.0.0.2:99999", 1)])
def test_the_guides_check_judges_a_file_that_nginx_includes_without_root(server, status):
    table = next(it.text for it in blocks("guides/load-balancer.md") if "include {}" in it.text)
    check = tomllib.loads(table)["plugins"]["template"]["check"]
    as_nobody = ["setpriv", "--reuid=65534", "--regid=65534", "--clear-groups"]
    with TemporaryDirectory() as folder:
        Path(folder).chmod(0o777)
        (new := Path(folder, ".upstream.conf.tmp")).write_text(
            f"upstream web {{ server {server}; }}"
        )
        check = check.replace("{}", str(new)).replace("/run/serfd", folder)
        check = check.replace("nginx -t", f"{require('nginx')} -t")
        checked = run(*([] if os.geteuid() else as_nobody), "sh", "-c", check)
    assert checked.returncode == status, checked.stderr
    assert ("invalid port" in checked.stderr) == bool(status)
