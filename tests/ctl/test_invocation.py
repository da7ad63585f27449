"""Options and environment: which agent is asked, and how long serfctl waits for it."""

import ssl

import pytest

from serfd.config.options import Parsed
from serfd.ctl.invocation import agent_address, complain, say
from tests.certificates import Authority
from tests.ctl.runs import recorded
from tests.fake_agent import HELLO, RecordedAgent, frames


@pytest.mark.parametrize("command", ["members", "info", "keys -list", "leave"])
def test_a_command_does_not_wait_forever(run, command):
    with RecordedAgent(HELLO) as agent:
        code, _, err = run(*command.split(), "-rpc-timeout=50ms", "-rpc-addr", agent.address)
    assert code == 1
    assert f"no answer from {agent.address} to `" in err
    assert "-rpc-timeout" in err


def test_a_negative_time_limit_is_refused(run):
    code, _, err = run("members", "-rpc-timeout=-1s")
    assert code == 1
    assert err.startswith("-rpc-timeout is the longest wait for an answer")


def test_address_and_token_come_from_the_environment(run, monkeypatch):
    monkeypatch.setattr("sys.argv", ["serf"])  # serfctl asks for the whole list with `members`
    with recorded("go-auth-ok") as agent:
        monkeypatch.setenv("SERF_RPC_ADDR", agent.address)
        monkeypatch.setenv("SERF_RPC_AUTH", "sekret")
        code, out, err = run("members")
    assert (code, err) == (0, "")
    assert out.startswith("n9  ")
    assert agent.received == frames("go-auth-ok", "client")


@pytest.fixture
def tls(tmp_path):
    """The TLS context of an agent that requires a certificate, and the client's files."""
    authority = Authority(tmp_path)
    asking = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    asking.load_cert_chain(*authority.sign("server", "127.0.0.1"))
    asking.verify_mode = ssl.CERT_REQUIRED
    asking.load_verify_locations(authority.file)
    certificate, key = authority.sign("alice", client=True)
    return asking, {"ca": str(authority.file), "cert": str(certificate), "key": str(key)}


def test_the_agent_can_be_reached_over_tls(run, tls):
    asking, files = tls
    options = [f"-rpc-tls-{name}={file}" for name, file in files.items()]
    with RecordedAgent(frames("go-stats", "server"), hangs_up=True, tls=asking) as agent:
        code, out, err = run("info", "-rpc-addr", agent.address, *options)
    assert (code, err) == (0, "")
    assert out.startswith("agent:\n\tname = n1\n")


def test_tls_files_come_from_the_environment_unless_options_name_them(run, tls, monkeypatch):
    asking, files = tls
    for name, file in files.items():
        monkeypatch.setenv(f"SERFD_RPC_TLS_{name.upper()}", file)
    with RecordedAgent(frames("go-stats", "server"), hangs_up=True, tls=asking) as agent:
        assert run("info", "-rpc-addr", agent.address)[0] == 0
    with RecordedAgent(b"", tls=asking) as agent:
        code, _, err = run("info", "-rpc-addr", agent.address, "-rpc-tls-ca", "none")
    assert code == 1
    assert "-rpc-tls-ca or SERFD_RPC_TLS_CA: none: No such file or directory\n" in err


@pytest.mark.parametrize(
    ("options", "why"),
    [
        (["-rpc-tls-cert=c"], "-rpc-tls-cert needs -rpc-tls-ca, which turns TLS on: pass both"),
        (["-rpc-tls-key=k"], "-rpc-tls-key is the key of -rpc-tls-cert: pass both."),
        (
            ["-rpc-tls-ca=a", "-rpc-tls-key=k"],
            "-rpc-tls-key is the key of -rpc-tls-cert: pass both",
        ),
    ],
)
def test_incomplete_tls_options_are_reported(run, options, why):
    code, out, err = run("members", *options)
    assert (code, out) == (1, "")
    assert err.startswith(why)
    assert "Usage: serfctl members" in err


def test_the_agent_can_be_reached_over_a_unix_socket(run, tmp_path, monkeypatch):
    path = str(tmp_path / "rpc.sock")
    for way in ("option", "environment"):
        argv = ["info"]
        with RecordedAgent(frames("go-stats", "server"), hangs_up=True, path=path) as agent:
            if way == "option":
                argv += ["-rpc-addr", agent.address]
            else:
                monkeypatch.setenv("SERF_RPC_ADDR", agent.address)
            code, out, err = run(*argv)
        assert (code, err) == (0, "")
        assert out.startswith("agent:\n\tname = n1\n")


def test_options_override_the_environment(run, monkeypatch):
    monkeypatch.setattr("sys.argv", ["serf"])  # serfctl asks for the whole list with `members`
    monkeypatch.setenv("SERF_RPC_ADDR", "127.0.0.1:1")
    monkeypatch.setenv("SERF_RPC_AUTH", "wrong")
    with recorded("go-auth-ok") as agent:
        code, _, _ = run("members", "-rpc-addr", agent.address, "-rpc-auth=sekret")
    assert code == 0
    assert agent.received == frames("go-auth-ok", "client")


def test_an_empty_address_in_the_environment_counts_as_none(monkeypatch):
    monkeypatch.setenv("SERF_RPC_ADDR", "")
    assert agent_address(Parsed({}, [])) == "127.0.0.1:7373"


def test_errors_go_to_stderr_with_control_characters_escaped(
    capsys: pytest.CaptureFixture[str],
) -> None:
    assert complain("bad\x1b[2J\nnext line") == 1
    assert capsys.readouterr() == ("", "bad\\x1b[2J\nnext line\n")


def test_partial_output_goes_to_stdout_as_it_is(capsys: pytest.CaptureFixture[str]) -> None:
    say("one ")
    say("two")
    assert capsys.readouterr() == ("one two", "")
