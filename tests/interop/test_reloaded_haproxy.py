"""What HAProxy does with the connections that are idle at a reload, with both of our templates."""

import http.client
import json
import os
import pwd
import re
import select
import signal
import socket
import ssl
import stat
import threading
import time
from contextlib import ExitStack, closing, suppress
from http.server import BaseHTTPRequestHandler
from math import inf
from pathlib import Path
from socketserver import ThreadingTCPServer
from tempfile import TemporaryDirectory

import pytest

from serfd.hooks import Backends
from tests.end_to_end.pages import blocks
from tests.end_to_end.processes import LIMIT, free_port, run, until, until_is
from tests.interop.load_balancers import EXAMPLES, haproxy
from tests.interop.service_templates import ACCEPT, KEY, host
from tests.plugins.values import bundled, member
from tests.programs import unavailable
from tests.systemd.second_week import patched

pytestmark = pytest.mark.interop("haproxy", "openssl")

EXAMPLE = Path(__file__).parents[2] / "conf/examples/site/haproxy.cfg.j2"
CLIENT = "127.0.0.7"
SIGNAL_INTERVAL = 1.0


class Application(ThreadingTCPServer):
    """It answers with its name and the headers that it has got, and echoes on a WebSocket."""

    daemon_threads = True

    def __init__(self, name):
        super().__init__(("127.0.0.1", 0), _Handler)
        self.name, self.status = name, 200
        self.seen = set()
        """The method, path, protocol and Host of each request."""

    def instance(self, service):
        port = self.server_address[1]
        return {"id": self.name, "name": service, "address": "127.0.0.1", "port": port}

    def handle_error(self, *_):
        """HAProxy ends connections with a reset."""


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self):
        self.server.seen.add((self.requestline, self.headers["Host"]))
        if self.headers["Upgrade"]:
            upgrade = b"Upgrade: websocket\r\nConnection: upgrade\r\n\r\n"
            self.wfile.write(b"HTTP/1.1 101 OK\r\nSec-WebSocket-Accept: " + ACCEPT + upgrade)
            self.wfile.write(self.server.name.encode() + self.rfile.readline())
            return
        sent = self.rfile.read(int(self.headers["Content-Length"] or 0)).decode()
        forwarded = (self.headers.get_all(f"X-Forwarded-{it}") for it in ("For", "Proto"))
        body = json.dumps([self.server.name, *forwarded, sent]).encode()
        self.send_response_only(self.server.status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    do_POST = do_GET


class Site:
    """HAProxy with the example's template, as the second week leaves it: with HTTPS and a blog."""

    def __init__(self, folder, stack):
        self.folder, self._stack = folder, stack
        self.balancer, self.tls_port = haproxy(folder), free_port()
        self.applications = {name: started(name, stack) for name in ("old", "new", "blog")}
        self.service = ("web", "blog")
        self.template = EXAMPLE.read_text()
        for block in blocks("guides/second-week.md"):
            if block.language == "diff" and "default_backend" in block.text:
                self.template = patched(self.template, block.text)
        pem = folder / "site.pem"
        request = ("req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=localhost")
        made = run("openssl", *request, "-keyout", str(pem), "-out", str(pem))
        assert made.returncode == 0, made.stderr
        for old, new in {
            "log /dev/log local0": "log stderr local0 notice",
            "/run/haproxy": str(folder),
            "/etc/haproxy/certs": str(pem),
            "bind :80": f"bind 127.0.0.1:{self.balancer.port}",
            "bind :443": f"bind 127.0.0.1:{self.tls_port}",
        }.items():
            assert old in self.template
            self.template = self.template.replace(old, new)

    def use_bundled_template(self):
        self.template = Path(self.balancer.settings()["template"]).read_text()
        self.service = "web"

    def start(self, **services):
        self._write(services)
        self._stack.enter_context(self.balancer.running())
        until("HAProxy answers", self._worker)

    def reload(self, **services):
        self._write(services)
        self.stop_worker(signal.SIGUSR2)
        until("a new worker answers", self._worker)

    def stop_worker(self, number):
        """Send the master a signal until the worker stops: it ignores one while it starts."""
        stopped = f"({until('HAProxy answers', self._worker)}) : Proxy site stopped"
        sent_at = -inf

        def is_stopping():
            nonlocal sent_at
            if stopped in (self.folder / "haproxy.log").read_text():
                return True
            if time.monotonic() > sent_at + SIGNAL_INTERVAL:
                os.kill(int((self.folder / "haproxy.pid").read_text()), number)
                sent_at = time.monotonic()
            return False

        until("the worker stops", is_stopping)

    def connect(self, *, is_secure=False, port=None):
        options = {"timeout": LIMIT, "source_address": (CLIENT, 0)}
        if is_secure:
            context = ssl.create_default_context(cafile=self.folder / "site.pem")
            made = http.client.HTTPSConnection(
                "localhost", self.tls_port, context=context, **options
            )
        else:
            made = http.client.HTTPConnection("127.0.0.1", port or self.balancer.port, **options)
        made.connect()
        made.auto_open = False
        return self._stack.enter_context(closing(made))

    def idle(self, **options):
        """Return a connection that has had its first response."""
        connection = self.connect(**options)
        ask(connection)
        return connection

    def command(self, line):
        with suppress(OSError), socket.socket(socket.AF_UNIX) as client:
            client.settimeout(LIMIT)
            client.connect(str(self.folder / "admin.sock"))
            client.sendall(f"{line}\n".encode())
            with client.makefile() as answer:
                return answer.read()
        return ""

    def _worker(self):
        found = re.search(r"^Pid: (\d+)", self.command("show info"), re.MULTILINE)
        return found and found[1]

    def _write(self, services):
        members = [
            host(f"{service}-{name}", 1, self.applications[name].instance(service))
            for service, names in services.items()
            for name in names.split()
        ]
        (path := self.folder / "site.j2").write_text(self.template)
        template = bundled("template").Template(
            str(path), service=self.service, backends=Backends()
        )
        self.balancer.target.write_bytes(template.render(members, member("first", 9), None))
        checked = run(*(it.replace("{}", str(self.balancer.target)) for it in self.balancer.check))
        assert checked.returncode == 0, checked.stderr


def started(name, stack):
    application = stack.enter_context(Application(name))
    threading.Thread(target=application.serve_forever, args=(0.02,), daemon=True).start()
    stack.callback(application.shutdown)
    return application


def ask(connection, name="shop", headers=()):
    """Send a POST. Return what the application says of it, or the status of an error."""
    connection.request("POST", "/", "order", {"Host": f"{name}.example.org", **dict(headers)})
    with connection.getresponse() as response:
        body = response.read()
        return json.loads(body) if response.status == 200 else response.status


@pytest.fixture
def site():
    if os.geteuid():
        unavailable("needs root: HAProxy changes its user")
    with TemporaryDirectory() as folder, ExitStack() as stack:
        Path(folder).chmod(0o755)  # for HAProxy's workers
        yield Site(Path(folder), stack)


def test_a_request_on_an_idle_connection_gets_the_newest_list_and_stays_as_it_was(site):
    site.start(web="old", blog="old")
    unused = site.connect()
    plain, secure, blog = site.idle(), site.idle(is_secure=True), site.idle(is_secure=True)
    site.reload(web="old", blog="old")
    site.reload(web="new", blog="blog")
    assert ask(unused) == ask(plain) == ["new", [CLIENT], ["http"], "order"]
    assert ask(secure) == ["new", [CLIENT], ["https"], "order"]
    assert ask(blog, "blog") == ["blog", [CLIENT], ["https"], "order"]
    assert [it.sock for it in (unused, plain, secure, blog)] == [None] * 4, "they are told to end"


def test_a_rule_that_a_user_adds_to_the_frontend_judges_the_real_connection_once(site):
    rules = (
        "http-request redirect scheme https unless { ssl_fc }\n"
        "    http-request add-header X-Forwarded-Proto added\n"
    )
    site.template = site.template.replace("use_backend acme", f"{rules}    use_backend acme")
    site.start(web="old")
    secure = site.idle(is_secure=True)
    site.reload(web="new")
    assert ask(secure) == ["new", [CLIENT], ["https", "added"], "order"]


def test_a_websocket_can_begin_on_an_idle_connection(site):
    site.start(web="old")
    client = site.idle().sock
    site.reload(web="new")
    upgrade = b"Upgrade: websocket\r\nConnection: upgrade\r\n\r\n"
    client.sendall(b"GET / HTTP/1.1\r\nHost: a\r\nSec-WebSocket-Key: " + KEY + upgrade)
    assert client.recv(9999).startswith(b"HTTP/1.1 101")
    site.reload(web="old")
    client.sendall(b" frame\n")
    assert client.recv(99) == b"new frame\n"


def test_in_a_graceful_stop_a_worker_serves_its_idle_connections_from_its_own_list(site):
    site.start(web="old", blog="blog")
    shop, blog = site.idle(), site.idle()
    site.stop_worker(signal.SIGUSR1)
    assert ask(shop) == ["old", [CLIENT], ["http"], "order"]
    assert ask(blog, "blog") == ["blog", [CLIENT], ["http"], "order"]


def test_only_haproxy_may_pass_requests_on_and_without_a_server_it_answers_503(site):
    site.start(web="old")
    connection = site.idle()
    site.reload()
    assert ask(connection) == ask(site.connect()) == 503
    for name in ("web", "blog"):
        found = (site.folder / f"{name}.sock").stat()
        assert (pwd.getpwuid(found.st_uid).pw_name, stat.S_IMODE(found.st_mode)) == (
            "haproxy",
            0o600,
        )


@pytest.mark.parametrize("service", ["web", "blog"])
def test_without_a_new_list_haproxy_drops_a_server_that_answers_5xx_but_not_404(site, service):
    site.applications["old"].status, site.applications["blog"].status = 500, 404
    site.start(**{service: "old new blog"})

    def checked():
        rows = [row.split(",") for row in site.command("show stat").splitlines()]
        return {row[1]: row[17] for row in rows if row[0] == service and row[36].startswith("L7")}

    states = {f"{service}-old": "DOWN", f"{service}-new": "UP", f"{service}-blog": "UP"}
    until_is("the servers' states", checked, states)
    assert 500 not in [ask(site.connect(), service) for _ in range(6)]


def test_haproxys_check_names_the_host_as_a_client_does(site):
    site.start(web="old", blog="blog")
    shop, blog = site.applications["old"], site.applications["blog"]
    until("both are checked", lambda: shop.seen and blog.seen)
    assert shop.seen == {("GET / HTTP/1.1", "shop.example.org")}
    assert blog.seen == {("GET /health HTTP/1.1", "blog.example.org")}


def test_the_bundled_template_leaves_an_idle_connection_open(site):
    site.use_bundled_template()
    site.start(web="old")
    connection = site.idle()
    assert not select.select([connection.sock], [], [], 3)[0], "HAProxy has closed it"
    assert ask(connection)[0] == "old"


@pytest.mark.parametrize("forged", [[], ["192.0.2.1"]])
def test_the_bundled_template_passes_requests_on_and_any_frontend_adds_one_address(site, forged):
    site.use_bundled_template()
    added = free_port()
    site.template += f"frontend mine\n    bind 127.0.0.1:{added}\n    default_backend web\n"
    site.start(web="old")
    connections = [site.connect(), site.idle(), site.idle(port=added)]
    site.reload(web="old")
    site.reload(web="new")
    headers = [("X-Forwarded-For", address) for address in forged]
    for connection in *connections, site.connect(), site.connect(port=added):
        assert ask(connection, headers=headers) == ["new", [*forged, CLIENT], None, "order"]


@pytest.mark.parametrize("client", ["192.0.2.7", "2001:db8::7", "::ffff:192.0.2.7"])
def test_no_client_can_forge_its_address_through_a_frontend_with_other_defaults(site, client):
    site.use_bundled_template()
    added = free_port()
    site.template += (
        "defaults\n mode http\n timeout client 30s\n option idle-close-on-response\n"
        f"frontend mine\n bind 127.0.0.1:{added} accept-proxy\n default_backend web\n"
    )
    family = "TCP6" if ":" in client else "TCP4"
    forged = {"X-Forwarded-For": "192.0.2.1"}
    site.start(web="old")
    connection = site.connect(port=added)
    connection.send(f"PROXY {family} {client} {client} 1024 80\r\n".encode())
    assert ask(connection, headers=forged)[:2] == ["old", ["192.0.2.1", client]]
    site.reload(web="new")
    assert ask(connection, headers=forged)[:2] == ["new", ["192.0.2.1", client]]


def test_the_bundled_template_serves_an_idle_connection_in_a_graceful_stop(site):
    site.use_bundled_template()
    site.start(web="old")
    connection = site.idle()
    site.stop_worker(signal.SIGUSR1)
    assert ask(connection) == ["old", [CLIENT], None, "order"]


def test_a_rule_that_counts_servers_does_not_count_the_newest_worker(site):
    site.use_bundled_template()
    rule = "http-request return status 418 if { nbsrv(web) eq 0 }"
    site.template = site.template.replace("default_backend", f"{rule}\n    default_backend")
    site.start()
    assert ask(site.connect()) == 418


@pytest.mark.parametrize("is_bundled", [True, False])
@pytest.mark.parametrize("line", ["chroot", "default-server ssl"])
def test_with_a_line_that_prevents_passing_on_a_worker_uses_its_own_list(site, line, is_bundled):
    if is_bundled:
        site.use_bundled_template()
    if line == "chroot":
        site.template = site.template.replace("\nglobal\n", f"\nglobal\n chroot {site.folder}\n")
    else:
        text = site.template.replace("\ndefaults\n", f"\ndefaults\n {line} verify none\n")
        site.template = text.replace("}} check", "}} check no-ssl")  # the applications have no TLS
    site.start(web="old")
    connection = site.idle()
    site.reload(web="new")
    assert ask(connection)[:2] == ["old", [CLIENT]]


def test_no_two_sections_have_one_name_which_haproxy_refuses_since_3_3(site):
    for template in (site.template, (EXAMPLES / "haproxy.cfg.j2").read_text()):
        names = re.findall(r"^(?:frontend|backend|listen) (\S+)", template, re.MULTILINE)
        assert "web" in names
        assert len(names) == len(set(names)), names
