"""Programs of glibc and musl behind each resolver of the plugin's page, set up as it says.

One host has serfd and the resolver; the other has the DNS server of the network.
"""

import re
import subprocess
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, nullcontext
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.end_to_end.hosts import INTERFACE, Host, Switch
from tests.end_to_end.processes import LIMIT, SERFCTL, SERFD, until
from tests.interop.dns_server import PAGE, changed, recipe, running
from tests.programs import require

pytestmark = pytest.mark.interop("dnsmasq")

SITE = "10.9.0.2"
DNSMASQ = ("--keep-in-foreground", "--no-resolv", "--no-hosts", "--bind-interfaces",
           "--user=root", "--pid-file=")  # fmt: skip
LARGE = {f"10.9.1.{n}" for n in range(40)} | {f"fd09::1:{n + 1}" for n in range(40)}
EXPECTED = {
    "n1.node.serf.internal": {"10.9.0.1"},
    "nobody.node.serf.internal": set(),
    "inside.service.serf.internal": {"10.9.0.1"},
    "bare.service.serf.internal": {"10.9.0.1"},
    "outside.service.serf.internal": {"10.9.0.50", "fd09::50"},
    "ipv4.service.serf.internal": {"10.9.0.77"},
    "gone.service.serf.internal": set(),
    "printer.example.test": {"10.9.0.77"},
    "10.9.0.9": {"near.service.serf.internal"},
    "10.9.0.77": {"printer.example.test"},
    "10.9.0.78": set(),
}


class Machine(NamedTuple):
    """The host with serfd."""

    host: Host
    folder: Path

    def start(self, program: str, *arguments: str) -> AbstractContextManager[None]:
        return running(self.folder, *self.host.prefix, program, *arguments)

    def write(self, path: str, text: str) -> None:
        """Write a file in /run, which only this host sees."""
        assert path.startswith("/run/")
        seen = Path(f"/proc/{self.host.pid}/root{path}")
        seen.parent.mkdir(parents=True, exist_ok=True)
        seen.write_text(text)

    def replace(self, path: str, text: str) -> None:
        """Cover a file of /etc on this host."""
        self.write(f"/run{path}", text)
        self.host.run("mount", "--bind", f"/run{path}", path)

    def use(self, server: str) -> None:
        self.write("/run/etc/resolv.conf", f"nameserver {server}\n")

    def find(self, library: str, *names: str) -> dict[str, set[str]]:
        lines = self.host.run(str(self.folder / library), *names).splitlines()
        return {name: set(line.split()) for name, line in zip(names, lines, strict=True)}

    def wait_for(self, name: str) -> None:
        argv = ("env", "RES_OPTIONS=timeout:1", str(self.folder / "glibc"), name)
        until(f"{name} is found", lambda: self.host.run(*argv).strip())


def configuration(recursor: str) -> str:
    """Return serfd's, with the page's table twice: for resolvers, and on port 53."""
    found = re.search(r"^\[plugins.dns\]\n(recursors.*?)^```", PAGE, re.DOTALL | re.MULTILINE)
    assert found is not None
    table = changed(found[1], {"10.0.0.53": recursor})
    addresses = {
        "inside": ["n1.node.serf.internal"],
        "bare": ["n1"],
        "outside": ["db.example.test"],
        "ipv4": ["printer.example.test"],
        "gone": ["gone.example.test"],
        "near": ["10.9.0.9"],
        "large": sorted(LARGE),
    }
    services = "".join(
        f'services.{name}{number} = {{ name = "{name}", port = 80, address = "{address}" }}\n'
        for name, all_ in addresses.items()
        for number, address in enumerate(all_)
    )
    return (
        f'node_name = "n1"\nbind = "10.9.0.1:7946"\n{services}[plugins.dns]\n{table}'
        f'[plugins.direct]\nplugin = "dns"\nlisten = "127.0.0.3:53"\n{table}'
    )


@pytest.fixture(scope="module")
def machine(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Machine]:
    folder = tmp_path_factory.mktemp("resolvers")
    source = Path(__file__).with_name("find_names.c")
    for library, compiler in (("glibc", "gcc"), ("musl", "musl-gcc")):
        argv = [require(compiler), str(source), "-o", str(folder / library)]
        subprocess.run(argv, check=True, timeout=LIMIT)
    with ExitStack() as stack:
        switch = Switch()
        stack.callback(switch.close)
        switch.connect(2)
        site = [
            require("dnsmasq"), *DNSMASQ, "--conf-file=/dev/null", f"--listen-address={SITE}",
            "--local=/test/", "--local=/10.in-addr.arpa/",
            "--cname=db.example.test,host.example.test",
            "--host-record=host.example.test,10.9.0.50,fd09::50",
            "--host-record=printer.example.test,10.9.0.77",
        ]  # fmt: skip
        stack.enter_context(
            running(tmp_path_factory.mktemp("site"), *switch.hosts[1].prefix, *site)
        )
        machine = Machine(switch.hosts[0], folder)
        machine.host.run("mount", "-t", "tmpfs", "none", "/run")
        machine.replace("/etc/resolv.conf", "nameserver 127.0.0.3\n")
        machine.replace("/etc/nsswitch.conf", "passwd: files\ngroup: files\nhosts: dns\n")
        machine.write("/run/serfd.toml", configuration(SITE))
        daemon = [*machine.host.prefix, SERFD, "agent", "-config-file=/run/serfd.toml"]
        stack.enter_context(running(tmp_path_factory.mktemp("serfd"), *daemon))
        until("the site's server listens", lambda: switch.hosts[1].run("ss", "-Hlun"))
        machine.wait_for("printer.example.test")
        yield machine


def dnsmasq(machine: Machine) -> AbstractContextManager[None]:
    machine.use("127.0.0.1")
    machine.write("/run/dnsmasq.conf", recipe("/etc/dnsmasq.d/serfd.conf"))
    own = ("--conf-file=/run/dnsmasq.conf", "--listen-address=127.0.0.1", f"--server={SITE}")
    return machine.start(require("dnsmasq"), *DNSMASQ, *own)


def unbound(machine: Machine) -> AbstractContextManager[None]:
    machine.use("127.0.0.1")
    machine.write(
        "/run/unbound.conf",
        recipe("/etc/unbound/unbound.conf.d/serfd.conf")
        + f'forward-zone:\n name: "."\n forward-addr: {SITE}\n'
        + 'server:\n use-syslog: no\n username: ""\n chroot: ""\n directory: "/run"\n pidfile: ""\n'
        + ' local-zone: "test." nodefault\nremote-control:\n control-enable: no\n',
    )
    return machine.start(require("unbound"), "-d", "-c", "/run/unbound.conf")


def bind(machine: Machine, domain: str = "serf.internal") -> AbstractContextManager[None]:
    """It validates, as Debian's does. The network's server has no signatures for `test` either."""
    machine.use("127.0.0.1")
    options = changed(recipe("/etc/bind/named.conf.options"), {"{ ": '{ "test"; '})
    zones = changed(recipe("/etc/bind/named.conf.local"), {"serf.internal": domain})
    machine.write(
        "/run/named.conf",
        f'options {{ directory "/run"; pid-file none; dnssec-validation auto; {options}\n'
        f"listen-on {{ 127.0.0.1; }}; listen-on-v6 {{ none; }};\n"
        f"forward only; forwarders {{ {SITE}; }}; }};\ncontrols {{ }};\n{zones}",
    )
    return machine.start(require("named"), "-g", "-n", "1", "-c", "/run/named.conf")


def systemd_resolved(machine: Machine) -> AbstractContextManager[None]:
    """The network's server belongs to the interface, as systemd-networkd would have noted it."""
    program = require("systemd-resolved")
    machine.use("127.0.0.53")
    machine.replace("/etc/passwd", "root:x:0:0::/:\nsystemd-resolve:x:991:991::/:\n")
    path = "/etc/systemd/resolved.conf.d/serfd.conf"
    machine.write(path.replace("/etc", "/run"), recipe(path) + "LLMNR=no\nMulticastDNS=no\n")
    index = machine.host.ip(f"-oneline link show {INTERFACE}").partition(":")[0]
    state = f"ADMIN_STATE=configured\nOPER_STATE=routable\nDNS={SITE}\n"
    machine.write(f"/run/systemd/netif/links/{index}", state)
    return machine.start(program)


def port_53(machine: Machine) -> AbstractContextManager[None]:
    machine.use("127.0.0.3")
    return nullcontext()


@pytest.mark.parametrize("resolver", [dnsmasq, unbound, bind, systemd_resolved, port_53])
def test_programs_find_all_names(
    machine: Machine, resolver: Callable[[Machine], AbstractContextManager[None]]
) -> None:
    large = "large.service.serf.internal"
    with resolver(machine):
        machine.wait_for(large)
        for library in ("glibc", "musl"):
            assert machine.find(library, *EXPECTED) == EXPECTED, library
            found = machine.find(library, large)[large]
            assert (len(found), found <= LARGE) == (16, True), library


@pytest.mark.parametrize(
    ("domain", "status"), [("serf.internal", "NOERROR"), ("service.serf.internal", "SERVFAIL")]
)
def test_bind_needs_the_whole_domain(machine: Machine, domain: str, status: str) -> None:
    name = "near.service.serf.internal"
    with bind(machine, domain):
        machine.wait_for(name)
        assert f"status: {status}" in machine.host.run(require("dig"), "@127.0.0.1", name, "AAAA")


def test_a_resolver_that_is_its_own_recursor_is_named_in_the_status(machine: Machine) -> None:
    table = '[plugins.dns]\nlisten = "127.0.0.1:7354"\nrecursors = ["127.0.0.1"]\n'
    machine.write(
        "/run/loop.toml", f'bind = "127.0.0.1:7947"\nrpc_addr = "127.0.0.1:7374"\n{table}'
    )
    machine.write("/run/loop.conf", changed(recipe("/etc/dnsmasq.d/serfd.conf"), {"7353": "7354"}))
    own = ("--conf-file=/run/loop.conf", "--listen-address=127.0.0.1")
    machine.use("127.0.0.1")
    with (
        machine.start(SERFD, "agent", "-node=n2", "-config-file=/run/loop.toml"),
        machine.start(require("dnsmasq"), *DNSMASQ, *own),
    ):
        machine.wait_for("n2.node.serf.internal")
        answer = machine.host.run(require("dig"), "+time=20", "@127.0.0.1", "-x", "10.9.0.77")
        assert "status: SERVFAIL" in answer
        status = (SERFCTL, "status", "-rpc-addr=127.0.0.1:7374")
        cause = "the recursor 127.0.0.1:53 passes queries back to serfd"
        until(cause, lambda: cause in machine.host.run(*status))
