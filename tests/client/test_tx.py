"""The client for Twisted, against the daemon's own server."""

import ssl
import subprocess
import sys
from pathlib import Path

import pytest

from tests.certificates import Authority, unusual_authorities
from tests.fake_agent import HELLO, RecordedAgent, reply

pytestmark = pytest.mark.daemon

COMMON = """
import sys
from twisted.internet.defer import Deferred
from twisted.internet.task import react
from serfd.client import CannotConnect, JoinFailed, NoAnswer, TlsFiles, UserEvent, tx

def run(main):
    react(lambda reactor: Deferred.fromCoroutine(main(reactor)))
"""


def run(code: str, *argv: str, cwd: Path | None = None) -> str:
    """Run `code` in its own process, as Twisted's reactor runs only once; return its output."""
    # Twisted itself uses what pyOpenSSL calls deprecated.
    strict = ("-W", "error", "-W", "ignore:Passing pyOpenSSL:DeprecationWarning")
    done = subprocess.run(
        [sys.executable, *strict, "-c", COMMON + code, *argv],
        capture_output=True, text=True, timeout=60, check=False, cwd=cwd,
    )  # fmt: skip
    assert (done.returncode, done.stderr) == (0, "")
    return done.stdout


def test_commands_streams_and_views(agents) -> None:
    agent = agents.start("serfd", "n1")
    out = run(
        """
async def main(reactor):
    async with tx.connect(reactor, sys.argv[1]) as serf:
        listing = serf.members()
        listing.addCallback(lambda members: print(*(member.name for member in members)))
        await listing
        async with serf.stream("user") as events:
            await serf.event("deploy", b"1")
            async for event in events:
                print(event.name, event.payload)
                break
        async for answer in serf.query("load", want_ack=True):
            print(answer.node, answer.is_ack)
        async with serf.view(tags={"role": "web"}) as view:
            print(len(view.members))
            await serf.tags({"role": "web"})
            await view.changed()
            print(len(view.members))
        try:
            await serf.join(["127.0.0.1:1"])
        except JoinFailed:
            print("failed")

run(main)
""",
        agent.rpc_addr,
    )
    assert out.splitlines() == ["n1", "deploy b'1'", "n1 True", "0", "1", "failed"]


@pytest.mark.slow
def test_unusable_addresses_are_reported_as_by_the_other_clients(tmp_path) -> None:
    addresses = ["127.0.0.1:1", "127.0.0.1:nosuch", "::1:7373", "unix:none", "nosuch.invalid"]
    out = run(
        """
async def main(reactor):
    for address in sys.argv[1:]:
        try:
            await tx.connect(reactor, address).members()
        except CannotConnect as error:
            assert error.advice
            print(error.reason)

run(main)
""",
        *addresses,
        cwd=tmp_path,
    )
    assert out.splitlines() == [
        "dial tcp 127.0.0.1:1: connect: connection refused",
        "dial tcp: address tcp/nosuch: unknown port",
        "dial tcp: address ::1:7373: too many colons in address",
        "dial unix none: connect: no such file or directory",
        "dial tcp: lookup nosuch.invalid: no such host",
    ]


MEMBERS = """
async def main(reactor):
    tls = TlsFiles(*sys.argv[2:]) if sys.argv[2:] else None
    try:
        async with tx.connect(reactor, sys.argv[1], tls=tls) as serf:
            print(await serf.members())
    except CannotConnect as error:
        print(error)

run(main)
"""
ASKED = (b"members", reply(2, "", {"Members": []}))


@pytest.mark.slow
def test_the_agent_can_be_reached_over_a_unix_socket(tmp_path) -> None:
    with RecordedAgent(HELLO, when=ASKED, path=str(tmp_path / "rpc.sock")) as agent:
        assert run(MEMBERS, agent.address) == "[]\n"


@pytest.mark.slow
def test_the_agent_can_be_reached_over_tls(tmp_path) -> None:
    plain, authority = unusual_authorities(tmp_path)
    stranger = Authority(tmp_path, "other")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(*authority.sign("server", "127.0.0.1"))
    context.verify_mode = ssl.CERT_REQUIRED
    context.load_verify_locations(plain.file)
    own = map(str, plain.sign("alice", client=True))
    with RecordedAgent(HELLO, when=ASKED, tls=context) as agent:
        assert run(MEMBERS, agent.address, str(authority.file), *own) == "[]\n"
    with RecordedAgent(HELLO, tls=context) as agent:
        out = run(MEMBERS, agent.address, str(stranger.file))
        assert out.startswith(f"tls {agent.address}: ")
        assert "the agent's certificate is not accepted" in out
    assert "`tls.authority`: none: No such file" in run(MEMBERS, "127.0.0.1:1", "none")


@pytest.mark.slow
@pytest.mark.parametrize("step", [-3600, 3600])
def test_a_step_of_the_wall_clock_does_not_move_a_time_limit(step) -> None:
    code = """
import time
from twisted.internet import reactor
from twisted.python import runtime

offset = 0
reactor.seconds = runtime.seconds = lambda: time.time() + offset

async def main(reactor):
    global offset
    async with tx.connect(reactor, sys.argv[1]) as serf:
        serf._timeout = 0.2
        began, asking = time.monotonic(), serf.members()
        offset = int(sys.argv[2])
        try:
            await asking
        except NoAnswer:
            print(time.monotonic() - began >= 0.2)

run(main)
"""
    with RecordedAgent(HELLO) as agent:
        assert run(code, agent.address, str(step)) == "True\n"


def test_a_client_that_gets_no_socket_cannot_connect(tmp_path: Path) -> None:
    out = run(
        """
import resource

async def main(reactor):
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (0, limits[1]))
    try:
        await tx.connect(reactor, "unix:none").members()
    except CannotConnect as error:
        print(error.reason)
    resource.setrlimit(resource.RLIMIT_NOFILE, limits)
run(main)
""",
        cwd=tmp_path,
    )
    assert out == "dial unix none: connect: too many open files\n"


def test_a_query_whose_end_never_comes_is_reported() -> None:
    ack = reply(2, "", {"Type": "ack", "From": "n1", "Payload": None})
    with RecordedAgent(HELLO, when=(b"query", reply(2) + ack)) as agent:
        out = run(
            """
async def main(reactor):
    async with tx.connect(reactor, sys.argv[1]) as serf:
        try:
            async for answer in serf.query("load", timeout=0.01):
                serf._timeout = 0.04
        except NoAnswer as error:
            print(error.reason)

run(main)
""",
            agent.address,
        )
    assert "to `query` within 0.05 s" in out
