"""What really runs on a host of the example site: its container, HAProxy and deploy script."""

import errno
import re
from math import inf

from twisted.internet.defer import Deferred, fail
from twisted.internet.error import ConnectionRefusedError as Refused
from twisted.internet.testing import StringTransport
from twisted.python.failure import Failure

from serfd.system.subprocesses.process import ProcessResult
from tests.plugins.containers.mock_engine import MockEngine
from tests.sweep.outages.site import CONTAINER, PROGRAM_TIME, Host, SiteMachine
from tests.sweep.shop.plan import FAILS, UNHEALTHY

LABELS = {"serfd.service": "web", "serfd.check.http": "/", "serfd.check.interval": "2s"}
"""As in the example's compose.yaml."""
START_TIME = 1.5
"""Seconds between the removal of a container and the start of the next."""
RETRY_PAUSE, RETRY_TIME = 2.0, 20.0
"""Seconds between curl's attempts in the example's job `site-answers`, and for all of them."""
RELOAD_TIME = 0.7
"""Seconds for which HAProxy ignores its signal, because it is starting or reloading."""


class Balancer:
    """HAProxy. It reads its file when it starts, and when it gets a signal while it is idle."""

    def __init__(self, site, host):
        self._site, self._host = site, host
        self._text, self._busy_until = "", -inf

    @property
    def servers(self):
        """The hosts in the configuration that it runs."""
        return set(re.findall(r"^ +server \S*?\b(n\d+)", self._text, re.MULTILINE))

    def answer(self, path):
        digest = re.search(rf"string (\S+) if {{ path {path} }}", self._text)
        if digest or path == "/haproxy-is-up":
            return 200, digest[1] if digest else ""
        return (200 if self._site.serves(self._host) else 503), ""

    def signal(self):
        if self._host.faults["reload"] or self._site.now < self._busy_until:
            self._site.record.note(self._host.name, "has a balancer that drops a reload")
        else:
            self.load()

    def load(self):
        file = self._host.folder / "haproxy.cfg"
        self._text = file.read_text() if file.exists() else ""
        self._busy_until = self._site.now + RELOAD_TIME
        self._site.record.note(self._host.name, "balances", " ".join(sorted(self.servers)))


class ShopHost(Host):
    def __init__(self, site, name, folder):
        super().__init__(site, name, folder)
        self._site = site
        self.engine = MockEngine(is_docker=True)
        self.engine.wall_clock = site.wall_clock
        self.balancer = Balancer(site, self) if name in site.plan.balancers else None
        self.version = None
        self.script = None
        """The deploy's script, while it runs. It outlives the daemon, but not the power."""

    @property
    def is_up(self):
        """Whether its programs run; those of a host that reboots have ended or soon will."""
        return self.power == "on"

    @property
    def has_container(self):
        found = self.engine.containers.get(CONTAINER)
        return found is not None and found["state"] == "running"

    @property
    def answers(self):
        """Whether its application serves a request now."""
        works = self.has_container and self._site.versions[self.version] != UNHEALTHY
        return works and not self.faults["database"]

    def replace_container(self, version):
        if CONTAINER in self.engine.containers:
            self.engine.stop(CONTAINER)
            self.engine.remove(CONTAINER)
        self.container, self.version = "absent", version

    def create_container(self):
        everywhere = "::" if ":" in self._site.processes[self.name].address.host else "0.0.0.0"
        self.engine.run(CONTAINER, LABELS, ports={"80/tcp": (everywhere, 8080)})
        self.container = "running"

    def lose_power(self):
        super().lose_power()
        self.script = None

    def boot(self):
        super().boot()
        if self.balancer:
            self.balancer.load()


class Script:
    """The example's `deploy`: it pulls the image, replaces the container, and tests it."""

    def __init__(self, site, host, version):
        self._site, self._host, self._version = site, host, version
        self._reactor, self.began_at = host.daemon.reactor, site.now
        self.ended = Deferred(lambda _: self._end(-15))
        host.script = self
        site.record.note(host.name, "runs", f"`deploy {version}`")
        self._after(PROGRAM_TIME, self._pull)

    def _pull(self):
        is_cached = self._version in self._site.images[self._host.name]
        if not is_cached and (self._host.faults["registry"] or self._host.faults["network"]):
            self._end(1)
            return
        self._site.images[self._host.name].add(self._version)
        self._host.replace_container(self._version)
        self._after(START_TIME, self._start)

    def _start(self):
        self._host.create_container()
        self._after(1.0, self._test, self._site.now + self._site.plan.patience)

    def _test(self, deadline):
        if self._site.versions[self._version] != FAILS and not self._host.faults["database"]:
            self._end(0)
        elif self._site.now >= deadline or not self._host.has_container:
            self._end(1)
        else:
            self._after(1.0, self._test, deadline)

    def _after(self, seconds, step, *arguments):
        self._site.after(seconds, lambda: self._host.script is self and step(*arguments))

    def _end(self, status):
        self._host.script = None
        self._site.record.note(self._host.name, f"ends `deploy {self._version}` with {status}")
        seconds = self._site.now - self.began_at
        _report(self._reactor, self.ended, status, seconds)


class ShopMachine(SiteMachine):
    """Its connections lead to the host's container and HAProxy."""

    def __init__(self, site, process):
        super().__init__(site, process)
        self.reactor.connectTCP = self._connect

    def run_program(self, argv, **_):
        site, host = self.cluster, self._host
        if argv[0].endswith("/deploy"):
            if host.script is not None:
                return fail(BlockingIOError(errno.EAGAIN, "it is still running"))
            return Script(site, host, int(argv[1])).ended
        if argv[0] in ("gained", "lost"):
            return super().run_program(argv)
        if argv[0] == "curl":
            self._ask_site(ended := Deferred(), site.now)
            return ended
        if "--signal=USR2" in argv:
            host.balancer.signal()
        site.after(PROGRAM_TIME, _report, self.reactor, ended := Deferred(), 0, PROGRAM_TIME)
        return ended

    def running_for(self, pid_file):
        script = self._host.script
        return script and self.cluster.now - script.began_at

    def _ask_site(self, ended, began_at):
        """These hosts have no virtual address, so any balancer that serves will do."""
        site = self.cluster
        balancers = [site.hosts[key] for key in site.plan.balancers]
        is_served = not self._host.faults["network"] and any(
            it.is_up and not it.faults["network"] and site.serves(it) for it in balancers
        )
        if is_served or site.now >= began_at + RETRY_TIME:
            _report(self.reactor, ended, 0 if is_served else 22, site.now - began_at)
        else:
            site.after(RETRY_PAUSE, self._ask_site, ended, began_at)

    def _connect(self, _, port, factory, **__):
        host = self._host
        if port == 80 and host.balancer:
            return _Connection(self.reactor, factory, host.balancer.answer)
        if port == 8080 and host.has_container:
            return _Connection(self.reactor, factory, lambda _: (200 if host.answers else 503, ""))
        factory.clientConnectionFailed(None, Failure(Refused()))
        return _Connection(self.reactor, None, None)


class _Connection(StringTransport):
    """One HTTP request, for whose path `answer` returns the status and the body."""

    dataBuffer = b""

    def __init__(self, reactor, factory, answer):
        super().__init__()
        self._reactor, self._answer = reactor, answer
        if factory is not None:
            self._protocol = factory.buildProtocol(None)
            self._protocol.makeConnection(self)

    def write(self, data):
        status, body = self._answer(data.split()[1].decode())
        response = f"HTTP/1.1 {status} -\r\nContent-Length: {len(body)}\r\n\r\n{body}"
        self._reactor.callLater(0.001, self._protocol.dataReceived, response.encode())

    def disconnect(self):
        pass


def _report(reactor, ended, status, seconds):
    result = ProcessResult(status, b"", b"", timed_out=False, seconds=seconds)
    reactor.callLater(0, lambda: ended.called or ended.callback(result))
