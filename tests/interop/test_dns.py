"""Programs that find members by the plugin `dns`, with the configurations of its page."""

import json
import re
import socket
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.end_to_end.processes import LIMIT, SERFD, Agents, free_port, until, until_is
from tests.interop.dns_server import UNPROBED, announce, changed, recipe, running, words
from tests.own_network import own_network
from tests.programs import require

pytestmark = pytest.mark.interop("dig")

__all__ = ["own_network"]

WEBS, CACHES = 60, 300
DOMAIN = "serf.internal"


class Server(NamedTuple):
    """A daemon with many members, itself the only one with the role `local`."""

    port: int


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    agents = Agents(tmp_path_factory.mktemp("dns"))
    port = free_port()
    config = {"gossip": UNPROBED, "plugins": {"dns": {"listen": f"127.0.0.1:{port}"}}}
    try:
        agent = agents.start("serfd", "me", "-tag=role=local", config=config)
        tags = {"role": "web", "port": "8080"}
        announce(agent.port, {f"web{n}": tags for n in range(WEBS)}, network=1)
        tags = {"role": "cache", "port": "6379"}
        announce(agent.port, {f"cache{n}": tags for n in range(CACHES)}, network=2)
        until_is("members", lambda: len(agent.members()), 1 + WEBS + CACHES)
        yield Server(port)
    finally:
        agents.end()


def dig(port: int, *arguments: str) -> list[str]:
    return words(["dig", "-p", str(port), "@127.0.0.1", "+tries=5", *arguments])


def status(port: int, *arguments: str) -> str:
    """Return the status of an answer, and the number of its records."""
    text = " ".join(dig(port, *arguments))
    found = re.search(r"status: (\w+),.* ANSWER: (\d+), AUTHORITY: (\d+)", text)
    assert found is not None, text
    return " ".join(found.groups())


@pytest.mark.parametrize(
    ("arguments", "expected"),
    [
        (f"web1.node.{DOMAIN}", "NOERROR 1 0"),
        (f"+noedns web1.node.{DOMAIN}", "NOERROR 1 0"),
        (f"web1.node.{DOMAIN} AAAA", "NOERROR 0 1"),
        (f"web1.node.{DOMAIN} TXT", "NOERROR 2 0"),
        (f"web1.node.{DOMAIN} ANY", "NOERROR 1 0"),
        (f"nobody.node.{DOMAIN}", "NXDOMAIN 0 1"),
        (f"web.service.{DOMAIN} SRV", f"NOERROR {WEBS} 0"),
        (f"+bufsize=512 web.service.{DOMAIN} SRV", f"NOERROR {WEBS} 0"),  # then over TCP
        (f"+tcp cache.service.{DOMAIN} SRV", f"NOERROR {CACHES} 0"),
        ("-x 127.1.0.2", "NOERROR 1 0"),
        ("-x 127.9.9.9", "REFUSED 0 0"),
        ("example.org", "REFUSED 0 0"),
        ("version.bind CH TXT", "REFUSED 0 0"),
        (f"+edns=1 +noednsneg web1.node.{DOMAIN}", "BADVERS 0 0"),
        (f"+opcode=notify web1.node.{DOMAIN}", "NOTIMP 0 0"),
    ],
)
def test_dig_gets_an_answer_of_each_kind(server: Server, arguments: str, expected: str) -> None:
    assert status(server.port, *arguments.split()) == expected


@pytest.mark.parametrize("name", ["unbound", "dnsmasq"])
def test_resolvers_forward_queries(server: Server, tmp_path: Path, name: str) -> None:
    port = free_port()
    config = tmp_path / f"{name}.conf"
    ports = {"7353": str(server.port)}
    if name == "unbound":
        text = changed(
            recipe("/etc/unbound/unbound.conf.d/serfd.conf"), {**ports, '"10.in': '"127.in'}
        )
        config.write_text(
            f"{text}\nserver:\n interface: 127.0.0.1\n port: {port}\n use-syslog: no\n"
            f' username: ""\n chroot: ""\n directory: "{tmp_path}"\n pidfile: ""\n'
            " use-caps-for-id: yes\nremote-control:\n control-enable: no\n"
        )
        argv = [require("unbound"), "-d", "-c", str(config)]
    else:
        text = recipe("/etc/dnsmasq.d/serfd.conf")
        text = changed(text, {**ports, "10.0.0.0": "127.0.0.0"})
        config.write_text(f"{text}\nport={port}\nlisten-address=127.0.0.1\nbind-interfaces\n")
        argv = [require("dnsmasq"), "--keep-in-foreground", "--no-resolv", "--no-hosts",
                "--user=", f"--conf-file={config}"]  # fmt: skip
    with running(tmp_path, *argv):
        until(f"{name} listens", lambda: accepts(port))
        assert dig(port, "+short", f"web1.node.{DOMAIN}") == ["127.1.0.2"]
        assert dig(port, "+short", "-x", "127.1.0.2") == [f"web1.node.{DOMAIN}."]
        assert status(port, f"web1.node.{DOMAIN}", "AAAA") == "NOERROR 0 1"
        assert status(port, f"nobody.node.{DOMAIN}") == "NXDOMAIN 0 1"
        assert status(port, f"web.role.tag.{DOMAIN}") == f"NOERROR {WEBS} 0"
        assert status(port, f"cache.service.{DOMAIN}", "SRV") == f"NOERROR {CACHES} 0"


def accepts(port: int) -> bool:
    with socket.socket() as tcp:
        return tcp.connect_ex(("127.0.0.1", port)) == 0


def test_busybox_finds_a_member_that_has_no_ipv6_address(server: Server) -> None:
    argv = [require("busybox"), "nslookup", f"web1.node.{DOMAIN}", f"127.0.0.1:{server.port}"]
    assert "127.1.0.2" in words(argv)


@pytest.mark.parametrize(
    ("service", "members", "changes"),
    [
        ("cache", CACHES, {}),
        # Over UDP, which is enough for fewer members.
        ("web", WEBS, {"tcp@": "", "65535": "8192"}),
    ],
    ids=["tcp", "udp"],
)
def test_haproxy_finds_all_members_with_few_queries(
    server: Server, tmp_path: Path, service: str, members: int, changes: dict[str, str]
) -> None:
    text = changed(
        recipe("haproxy.cfg"),
        {"7353": str(server.port), "_web": f"_{service}", " check\n": "\n", **changes},
    )
    admin, config = tmp_path / "admin.sock", tmp_path / "haproxy.cfg"
    config.write_text(
        f"global\n stats socket {admin}\ndefaults\n mode http\n timeout connect 1s\n"
        f" timeout client 1s\n timeout server 1s\n{text}"
    )

    def command(text: str) -> str:
        with socket.socket(socket.AF_UNIX) as asked:
            asked.connect(str(admin))
            asked.sendall(text.encode() + b"\n")
            return asked.makefile().read()

    def found() -> int:
        if not admin.exists():
            return 0
        lines = command("show servers state web").splitlines()[2:]
        return sum(" 127." in line for line in lines)

    def figures() -> dict[str, int]:
        return {k: int(v) for k, v in re.findall(r"(\w+): +(\d+)", command("show resolvers serfd"))}

    with running(tmp_path, require("haproxy"), "-dW", "-f", str(config)):
        until_is("servers with an address", found, members)
        # It asks once a second. If an answer lacks something, it asks for each member.
        until("more queries", lambda: figures()["valid"] >= 3)
        seen = figures()
    assert seen["any_err"] == seen["too_big"] == seen["truncated"] == 0
    assert seen["sent"] < members / 2


def test_nginx_finds_a_server_for_each_request(server: Server, tmp_path: Path) -> None:
    port, backend = free_port(), free_port()
    served = changed(
        recipe("nginx.conf"),
        {
            "listen 80": f"listen 127.0.0.1:{port}",
            "7353": str(server.port),
            "web.service": "local.service",
            ":8080": f":{backend}",
        },
    )
    places = " ".join(
        f"{kind}_temp_path {tmp_path};"
        for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
    )
    config = tmp_path / "nginx.conf"
    config.write_text(
        f"user www-data;\npid {tmp_path}/pid;\ndaemon off;\nerror_log stderr;\nevents {{}}\n"
        f"http {{ access_log off; {places}\n{served}\n"
        f'server {{ listen 127.0.0.1:{backend}; return 200 "found"; }} }}\n'
    )
    with running(tmp_path, require("nginx"), "-e", "stderr", "-c", str(config)):
        until("nginx listens", lambda: accepts(port))
        assert get(f"http://127.0.0.1:{port}/") == "found"


def get(url: str) -> str:
    with urllib.request.urlopen(url, timeout=LIMIT) as response:
        return str(response.read(), "utf-8")


def test_programs_that_ask_port_53_and_a_new_node_find_the_members(
    own_network: None, agents: Agents, tmp_path: Path
) -> None:
    config = {"gossip": UNPROBED, "plugins": {"dns": {"listen": "127.0.0.1:53"}}}
    first = agents.start("serfd", "first", "-tag=role=web", "-tag=port=80", config=config)
    (tmp_path / "resolv.conf").write_text("nameserver 127.0.0.1\n")
    (tmp_path / "prometheus.yml").write_text(recipe("prometheus.yml"))
    # Only these programs see the other resolv.conf.
    inside = [
        "unshare", "--mount", "sh", "-c",
        f'mount --bind {tmp_path}/resolv.conf /etc/resolv.conf && exec "$@"', "sh",
    ]  # fmt: skip
    assert "127.0.0.1" in words([*inside, "getent", "ahosts", f"first.node.{DOMAIN}"])

    newcomer = agents.prepare("serfd", "newcomer")
    newcomer.bind, newcomer.rpc_addr = "127.0.0.2:7946", "127.0.0.2:7373"
    newcomer.spawn(
        [*inside, SERFD, "-node=newcomer", f"-bind={newcomer.bind}",
         f"-rpc-addr={newcomer.rpc_addr}", f"-join=_serf._tcp.{DOMAIN}"]
    )  # fmt: skip
    until_is("members", lambda: set(first.members()), {"first", "newcomer"})

    address = f"127.0.0.1:{free_port()}"
    prometheus = [
        require("prometheus"), f"--config.file={tmp_path}/prometheus.yml",
        f"--storage.tsdb.path={tmp_path}/data", f"--web.listen-address={address}",
    ]  # fmt: skip

    def targets() -> list[str]:
        try:
            found = json.loads(get(f"http://{address}/api/v1/targets"))
        except OSError:
            return []  # not up yet
        return [target["labels"]["instance"] for target in found["data"]["activeTargets"]]

    with running(tmp_path, *inside, *prometheus):
        until_is("targets", targets, [f"first.node.{DOMAIN}:80"])
