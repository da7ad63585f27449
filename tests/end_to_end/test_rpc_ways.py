"""The ways to a real daemon's RPC: a unix socket, and TLS."""

import grp
import os
import re
import signal
import stat
import sys
from pathlib import Path

import pytest

from serfd.ctl.main import main
from tests.certificates import Authority
from tests.end_to_end.processes import SERFCTL, SERFD, run, toml, until
from tests.programs import require

pytestmark = pytest.mark.daemon

RPC_PAGE = (Path(__file__).parents[2] / "docs/reference/rpc.md").read_text(encoding="utf-8")


def serfctl(*argv, env=None):
    """Run serfctl, which must succeed, and return its output."""
    done = run(SERFCTL, *map(str, argv), env=env)
    assert (done.returncode, done.stderr) == (0, ""), done
    return done.stdout


# The unix socket.


@pytest.fixture
def path(tmp_path):
    return tmp_path / "rpc.sock"


@pytest.fixture
def listening(agents, path):
    """Starts a daemon on a unix socket."""

    def listening(name="alone", **config):
        agent = agents.prepare("serfd", name, config=config)
        agent.launch("127.0.0.1:0", f"unix:{path}")
        agent.wait_until_ready()
        return agent

    return listening


def test_serfctl_uses_a_unix_socket(listening, path):
    agent = listening()
    where = f"-rpc-addr=unix:{path}"
    assert serfctl("members", where).startswith("alone  127.0.0.1:")
    assert "name = alone" in serfctl("info", where)
    assert "dispatched!" in serfctl("event", where, "deploy", "v1")
    assert "Ack from 'alone'" in run(SERFCTL, "query", where, "load").stdout
    assert serfctl("members", env={"SERF_RPC_ADDR": f"unix:{path}"}).startswith("alone  ")
    assert f"RPC addr: 'unix:{path}'" in agent.log()
    accepted = rf"Accepted client: process [1-9]\d* of user {os.getuid()}\n"
    assert re.search(accepted, agent.log())


def test_the_socket_has_the_configured_owner_and_mode_and_is_removed_at_the_end(listening, path):
    mine = os.getgroups() if os.geteuid() else [group.gr_gid for group in grp.getgrall()]
    group = grp.getgrgid(next((g for g in mine if g != os.getegid()), os.getegid()))
    agent = listening(rpc_socket_mode="0660", rpc_socket_group=group.gr_name)
    status = path.stat()
    assert (stat.S_IMODE(status.st_mode), status.st_gid) == (0o660, group.gr_gid)
    assert serfctl("leave", f"-rpc-addr=unix:{path}") == "Graceful leave complete\n"
    assert agent.exit_code() == 0
    assert not path.exists()


def test_by_default_only_the_owner_may_connect(listening, path):
    listening()
    assert stat.S_IMODE(path.stat().st_mode) == 0o600


@pytest.mark.slow
def test_a_socket_left_by_a_crash_is_replaced(listening, path):
    agent = listening()
    agent.kill()
    assert path.exists()
    agent.restart()
    assert serfctl("members", f"-rpc-addr=unix:{path}").startswith("alone  ")


@pytest.mark.slow
def test_a_second_daemon_does_not_take_over_the_socket(listening, path):
    listening()
    done = run(SERFD, "-bind=127.0.0.1:0", f"-rpc-addr=unix:{path}")
    assert done.returncode == 2
    assert done.stderr.endswith(
        f"serfd: cannot listen on unix:{path} (rpc_addr): Address already in use; another agent "
        "may be running\n"
    )
    assert serfctl("members", f"-rpc-addr=unix:{path}").startswith("alone  ")


@pytest.mark.slow
def test_a_daemon_whose_socket_was_deleted_exits_normally(listening, path):
    agent = listening()
    path.unlink()
    agent.signal(signal.SIGINT)
    assert agent.exit_code() == 0
    assert "Traceback" not in agent.log()


# TLS.


@pytest.fixture
def authority(tmp_path):
    return Authority(tmp_path)


def rpc_tls(authority, **more):
    """Return the settings for TLS with a new certificate."""
    certificate, key = authority.sign("server", "127.0.0.1")
    return {"certificate": str(certificate), "private_key": str(key), **more}


@pytest.fixture
def encrypted(agents):
    """Starts a daemon with TLS on a free port, and waits until it runs."""

    def encrypted(**table):
        agent = agents.prepare("serfd", "secret", config={"rpc_tls": table})
        agent.launch("127.0.0.1:0", "127.0.0.1:0")

        def rpc_addr() -> str:
            assert agent.is_running, agent.log()
            found = re.search(r"RPC addr: '(127\.0\.0\.1:\d+)' \(TLS\)", agent.log())
            return found[1] if found else ""

        agent.rpc_addr = until("the banner shows the RPC address", rpc_addr)
        # A signal before this line would end the daemon.
        agent.wait_for_log("Serf agent starting")
        return agent

    return encrypted


@pytest.mark.slow
def test_serfctl_uses_tls(encrypted, authority):
    agent = encrypted(**rpc_tls(authority))
    how = (f"-rpc-addr={agent.rpc_addr}", f"-rpc-tls-ca={authority.file}")
    assert serfctl("members", *how).startswith("secret  127.0.0.1:")
    assert "name = secret" in serfctl("info", *how)
    assert "dispatched!" in serfctl("event", *how, "deploy", "v1")
    assert "Ack from 'secret'" in run(SERFCTL, "query", *map(str, how), "load").stdout
    env = {"SERF_RPC_ADDR": agent.rpc_addr, "SERFD_RPC_TLS_CA": str(authority.file)}
    assert serfctl("members", env=env).startswith("secret  ")
    # The reply to `leave` is the last thing that the daemon sends.
    assert serfctl("leave", *how) == "Graceful leave complete\n"
    assert agent.exit_code() == 0
    assert "cut off" not in agent.log()


@pytest.mark.slow
def test_certificates_made_as_documented_work(encrypted, tmp_path):
    require("openssl")
    documented = RPC_PAGE.partition("### Certificates\n")[2].replace("10.0.0.7", "127.0.0.1")
    commands = re.findall(r"^```sh\n(.*?)^```$", documented, re.MULTILINE | re.DOTALL)
    assert len(commands) == 3
    for command in commands:
        done = run("sh", "-ec", command, cwd=tmp_path)
        assert done.returncode == 0, done.stderr
    agent = encrypted(
        certificate="rpc.crt", private_key="rpc.key", client_authority="authority.crt"
    )
    shown = re.search(r"^serfctl members -rpc-addr \S+ (-rpc-tls-.*)$", RPC_PAGE, re.MULTILINE)
    assert shown is not None
    done = run(SERFCTL, "members", f"-rpc-addr={agent.rpc_addr}", *shown[1].split(), cwd=tmp_path)
    assert (done.returncode, done.stderr) == (0, "")
    assert done.stdout.startswith("secret  ")


@pytest.mark.slow
def test_a_client_without_tls_reports_that_the_daemon_may_use_it(encrypted, authority):
    agent = encrypted(**rpc_tls(authority))
    done = run(SERFCTL, "members", f"-rpc-addr={agent.rpc_addr}")
    assert done.returncode == 1
    assert "If it uses TLS, pass -rpc-tls-ca or SERFD_RPC_TLS_CA." in done.stderr


@pytest.mark.slow
def test_a_client_with_tls_reports_that_the_daemon_may_not_use_it(agents, authority):
    agent = agents.start("serfd", "plain")
    done = run(SERFCTL, "members", f"-rpc-addr={agent.rpc_addr}", f"-rpc-tls-ca={authority.file}")
    assert done.returncode == 1
    assert "Does the agent's [rpc_tls] name a certificate?" in done.stderr


def test_a_daemon_with_a_client_authority_requires_client_certificates(encrypted, authority):
    agent = encrypted(**rpc_tls(authority, client_authority=str(authority.file)))
    how = (f"-rpc-addr={agent.rpc_addr}", f"-rpc-tls-ca={authority.file}")
    done = run(SERFCTL, "members", *how)
    assert done.returncode == 1
    assert "The agent requires a client certificate: pass it with -rpc-tls-cert" in done.stderr
    certificate, key = authority.sign("alice", client=True)
    shown = (f"-rpc-tls-cert={certificate}", f"-rpc-tls-key={key}")
    assert serfctl("members", *how, *shown).startswith("secret  ")
    agent.wait_for_log("peer did not return a certificate")


@pytest.mark.parametrize("line", ["tags -delete role", "leave secret"])
def test_a_tls_file_may_be_a_pipe_also_at_a_terminal(encrypted, authority, monkeypatch, line):
    agent = encrypted(**rpc_tls(authority))
    for stream in (sys.stdout, sys.stderr):
        monkeypatch.setattr(stream, "isatty", lambda: True)
    reader, writer = os.pipe()
    with open(writer, "wb") as pipe:
        pipe.write(Path(authority.file).read_bytes())
    with open(reader, "rb"):
        how = (f"-rpc-addr={agent.rpc_addr}", f"-rpc-tls-ca=/dev/fd/{reader}")
        assert main([*line.split(), *how]) == 0


def test_a_reload_loads_a_new_certificate_or_keeps_the_old_one(encrypted, tmp_path, authority):
    table = rpc_tls(authority)
    agent = encrypted(**table)
    Path(table["certificate"]).write_text("nonsense")
    agent.signal(signal.SIGHUP)
    agent.wait_for_log("server.crt: it contains no PEM certificate")
    how = ("members", f"-rpc-addr={agent.rpc_addr}")
    assert serfctl(*how, f"-rpc-tls-ca={authority.file}").startswith("secret  ")
    (tmp_path / "new").mkdir()
    new = Authority(tmp_path / "new")
    for file, signed in zip(table.values(), new.sign("server", "127.0.0.1"), strict=True):
        Path(file).write_bytes(signed.read_bytes())
    agent.signal(signal.SIGHUP)
    agent.wait_for_log("Reload complete")
    assert serfctl(*how, f"-rpc-tls-ca={new.file}").startswith("secret  ")
    assert "needs a restart" not in agent.log()


@pytest.mark.slow
def test_a_reload_cannot_switch_tls_off(encrypted, authority):
    agent = encrypted(**rpc_tls(authority))
    (agent.folder / "secret.toml").write_text("")
    agent.signal(signal.SIGHUP)
    agent.wait_for_log("rpc_tls is switched on or off: needs a restart")


# Errors are found before a daemon is restarted with them.


@pytest.mark.slow
@pytest.mark.parametrize(
    ("config", "reason"),
    [
        (
            {"rpc_tls": {"certificate": "none.crt", "private_key": "none.key"}},
            "rpc_tls.certificate none.crt: No such file or directory",
        ),
        (
            {"rpc_tls": {"certificate": "authority.crt", "private_key": "authority.crt"}},
            "rpc_tls.private_key authority.crt: it contains no PEM private key",
        ),
        (
            {"rpc_addr": "unix:/none/rpc.sock", "rpc_socket_group": "no-such-group"},
            "rpc_socket_group: there is no group 'no-such-group' on this machine",
        ),
        (
            {"rpc_addr": "unix:rpc.sock"},
            "serfd.toml:2: rpc_addr 'unix:rpc.sock': expected an absolute path",
        ),
    ],
)
def test_check_reports_the_same_errors_as_a_start(tmp_path, authority, config, reason):
    settings = {"bind": "127.0.0.1:0", "rpc_addr": "127.0.0.1:0", **config}
    (tmp_path / "serfd.toml").write_text(toml(settings))
    reported = []
    for options in (["--check"], []):
        done = run(SERFD, *options, "--config=serfd.toml", cwd=tmp_path)
        assert done.returncode == 78
        reported.append(done.stderr)
    assert reported[0].startswith(f"serfd: {reason}")
    assert reported[0].count("\n") == 1
    assert reported[0] == reported[1]


@pytest.mark.slow
def test_without_the_tls_extra_the_error_says_how_to_install_it(tmp_path, authority):
    settings = {"bind": "127.0.0.1:0", "rpc_addr": "127.0.0.1:0", "rpc_tls": rpc_tls(authority)}
    (tmp_path / "serfd.toml").write_text(toml(settings))
    # As if the package were not installed.
    code = "import sys; sys.modules['OpenSSL'] = None; from serfd.daemon.main import main; main()"
    for options in (["--check"], []):
        argv = [*options, "--config=serfd.toml"]
        done = run(sys.executable, "-c", code, *argv, cwd=tmp_path)
        assert done.stderr.startswith("serfd: rpc_tls.certificate needs more Python packages (")
        assert done.stderr.endswith(" pyopenssl service-identity\n")


# The cost of TLS, which a daemon without TLS does not pay.

IN_DAEMON = {"own_process": False}
LOADED = """
import sys
from pathlib import Path

class Plugin:
    def __init__(self, agent):
        Path("loaded").write_text(" ".join(sys.modules))
"""


@pytest.mark.parametrize("is_encrypted", [False, True])
def test_only_a_daemon_with_tls_loads_pyopenssl(tmp_path, authority, is_encrypted):
    (tmp_path / "loaded.py").write_text(LOADED)
    config = {"bind": "127.0.0.1:0", "plugin_dirs": ["."], "plugins": {"loaded": IN_DAEMON}}
    if is_encrypted:
        config["rpc_tls"] = rpc_tls(authority)
    (tmp_path / "serfd.toml").write_text(toml(config))
    done = run(SERFD, "--check", "--config=serfd.toml", cwd=tmp_path)
    assert (done.returncode, done.stderr) == (0, "")
    loaded = set((tmp_path / "loaded").read_text().split())
    assert "twisted.internet.tcp" in loaded
    assert {name in loaded for name in ("OpenSSL", "cryptography")} == {is_encrypted}


def test_a_daemon_does_not_import_what_it_does_not_use(tmp_path):
    (tmp_path / "loaded.py").write_text(LOADED)
    config = {"bind": "127.0.0.1:0", "plugin_dirs": ["."], "plugins": {"loaded": IN_DAEMON}}
    (tmp_path / "serfd.toml").write_text(toml(config))
    assert run(SERFD, "--check", "--config=serfd.toml", cwd=tmp_path).returncode == 0
    loaded = set((tmp_path / "loaded").read_text().split())
    assert not loaded & {
        "serfd.plugin_host.child.bridge",
        "serfd.plugin_host.child.supervisor",
        "serfd.system.http.framing",
        "serfd.features.toolkit",
    }


def test_garbage_is_collected_again_when_plugins_load(tmp_path):
    (tmp_path / "collecting.py").write_text("import gc\nassert gc.isenabled()\n" + LOADED)
    config = {"bind": "127.0.0.1:0", "plugin_dirs": ["."], "plugins": {"collecting": {}}}
    (tmp_path / "serfd.toml").write_text(toml(config))
    done = run(SERFD, "--check", "--config=serfd.toml", cwd=tmp_path)
    assert (done.returncode, done.stderr) == (0, "")


@pytest.mark.slow
def test_a_plugin_can_still_use_pyopenssl(tmp_path):
    (tmp_path / "loaded.py").write_text(
        "from twisted.internet.endpoints import wrapClientTLS\n"
        "from twisted.internet.ssl import optionsForClientTLS\n" + LOADED
    )
    config = {"bind": "127.0.0.1:0", "plugin_dirs": ["."], "plugins": {"loaded": IN_DAEMON}}
    (tmp_path / "serfd.toml").write_text(toml(config))
    done = run(SERFD, "--check", "--config=serfd.toml", cwd=tmp_path)
    assert done.returncode == 0, done.stderr
    assert "twisted.protocols.tls" in (tmp_path / "loaded").read_text().split()
