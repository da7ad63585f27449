"""The start of the program: early RPC clients, the stream of the log, standard files, names."""

import json
import os
import signal
import socket
import ssl
import subprocess
import sys
from pathlib import Path

import msgpack
import pytest

from serfd.client.connection import Connection
from serfd.features.services.last_health import STOP_TIME_MAX
from tests.certificates import Authority
from tests.end_to_end.processes import SERFCTL, SERFD, free_port, run, toml, until, until_is
from tests.programs import require

pytestmark = pytest.mark.daemon

HANDSHAKE = msgpack.packb({"Command": "handshake", "Seq": 0}) + msgpack.packb({"Version": 1})

SLOW_TWISTED = """
import select, sys

class Slow:
    def find_spec(self, name, path=None, target=None):
        if name == "twisted":
            with open({fifo!r}) as fifo:
                # A signal that arrives just before a system call is handled only after it.
                while not select.select([fifo], [], [], 0.05)[0]:
                    pass
                fifo.read()

sys.meta_path.insert(0, Slow())
"""
"""Python runs this code at its start; the import of Twisted waits until the FIFO is written to."""

PROVIDER = """
from serfd.hooks import ProvidedInstance, hookimpl
@hookimpl
def start(agent):
    agent.registry.provide("box", {"box": ProvidedInstance({"port": 1}, outlasts_restart=True)})
"""
SIGNAL_IN_FINALIZER = """
import signal, sys, time

class Garbage:
    def __del__(self):
        signal.raise_signal(signal.SIGTERM)

class Endless:
    def find_spec(self, name, path=None, target=None):
        if name == "twisted":
            Garbage()
            while True:
                time.sleep(0.05)

sys.meta_path.insert(0, Endless())
"""
"""The signal arrives where Python ignores exceptions, as it does at the end of each import."""
SIGNALS_IN_IMPORT = """
import os, signal, sys

class Signaller:
    def find_spec(self, name, path=None, target=None):
        if name == os.environ["SIGNALS_AT"]:
            os.kill(os.getpid(), signal.SIGHUP)
            os.kill(os.getpid(), signal.SIGUSR1)

sys.meta_path.insert(0, Signaller())
"""
"""The signals arrive when the program imports the module that `SIGNALS_AT` names."""


def prepared(agents, name, *options, program=(SERFD,), **more):
    """Return an agent that will run `program`, and is not started yet."""
    agent = agents.prepare("serfd", name, *options, **more)
    agent._command = program
    return agent


def addresses():
    return f"127.0.0.1:{free_port()}", f"127.0.0.1:{free_port()}"


@pytest.mark.parametrize("is_unix", [False, True], ids=["TCP", "unix"])
def test_a_client_that_connects_during_the_imports_is_answered_later(agents, tmp_path, is_unix):
    fifo = str(tmp_path / "fifo")
    os.mkfifo(fifo)
    (tmp_path / "sitecustomize.py").write_text(SLOW_TWISTED.format(fifo=fifo))
    agent = agents.prepare("serfd", "early", env={"PYTHONPATH": str(tmp_path)})
    bind, rpc_addr = addresses()
    path = str(tmp_path / "rpc.sock")
    agent.launch(bind, f"unix:{path}" if is_unix else rpc_addr)
    host, _, port = rpc_addr.partition(":")

    def connected():
        client = socket.socket(socket.AF_UNIX if is_unix else socket.AF_INET)
        client.settimeout(60)
        try:
            client.connect(path if is_unix else (host, int(port)))
        except OSError:
            client.close()
            return None
        return client

    with until("the RPC port is open", connected, limit=20) as client:
        client.sendall(HANDSHAKE)
        Path(fifo).write_text("go on")
        assert msgpack.unpackb(client.recv(100)) == {"Seq": 0, "Error": ""}


@pytest.mark.parametrize(
    ("number", "status"), [(signal.SIGTERM, 1), (signal.SIGINT, 1), (signal.SIGUSR2, 0)]
)
def test_a_signal_during_the_start_ends_the_daemon_and_leaves_no_socket(tmp_path, number, status):
    fifo, path = tmp_path / "fifo", tmp_path / "rpc.sock"
    os.mkfifo(fifo)
    (tmp_path / "sitecustomize.py").write_text(SLOW_TWISTED.format(fifo=str(fifo)))
    with subprocess.Popen(
        [SERFD, "-bind=127.0.0.1:0", f"-rpc-addr=unix:{path}"],
        env={**os.environ, "PYTHONPATH": str(tmp_path)},
        stderr=subprocess.PIPE,
    ) as process:
        until("the socket exists", path.exists)
        # Opening the FIFO waits until the daemon has opened it, within the import.
        with fifo.open("w"):
            process.send_signal(number)
            assert process.wait(60) == status
        assert process.stderr is not None
        assert process.stderr.read() == b""
    assert not path.exists()


@pytest.mark.parametrize("module", ["twisted", "serfd.daemon.main", "serfd.plugin_host.loader"])
def test_sighup_during_the_start_reloads_afterwards_and_sigusr1_does_not_kill(
    agents, tmp_path, module
):
    (tmp_path / "sitecustomize.py").write_text(SIGNALS_IN_IMPORT)
    env = {"PYTHONPATH": str(tmp_path), "SIGNALS_AT": module}
    agent = agents.start("serfd", "n1", "-event-handler=true", env=env)
    until("it has reloaded", lambda: "Reload complete" in agent.log())
    assert "SigBlk:\t0000000000000000" in Path(f"/proc/{agent.pid}/status").read_text()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("argv", "module"), [((SERFD, "--check"), "twisted"), ((SERFCTL, "keygen"), "serfd.ctl.main")]
)
def test_sighup_ends_a_check_and_serfctl(tmp_path, argv, module):
    (tmp_path / "sitecustomize.py").write_text(SIGNALS_IN_IMPORT)
    done = run(*argv, env={"PYTHONPATH": str(tmp_path), "SIGNALS_AT": module})
    assert done.returncode == -signal.SIGHUP


def test_a_signal_during_the_start_is_not_lost_in_a_finalizer(tmp_path):
    path = tmp_path / "rpc.sock"
    (tmp_path / "sitecustomize.py").write_text(SIGNAL_IN_FINALIZER)
    done = subprocess.run(
        [SERFD, "-bind=127.0.0.1:0", f"-rpc-addr=unix:{path}"],
        env={**os.environ, "PYTHONPATH": str(tmp_path)},
        capture_output=True,
        timeout=30,
        check=False,
    )
    assert (done.returncode, done.stderr) == (1, b"")
    assert not path.exists()


def test_the_rpc_socket_waits_for_no_large_import(tmp_path):
    code = """
import os, sys
before = set(sys.modules)
def bound(event, arguments):
    if event == "socket.bind":
        imported = sys.modules.keys() - before
        print(sorted(imported & {"threading", "typing", "twisted"}), flush=True)
        os._exit(0)
sys.addaudithook(bound)
from serfd.daemon.main import main
main(["-rpc-addr=127.0.0.1:0"])
"""
    done = subprocess.run(
        [sys.executable, "-c", code], cwd=tmp_path, capture_output=True, text=True, timeout=60
    )
    assert done.stdout == "[]\n", done.stderr


@pytest.mark.parametrize("has_plugin", [False, True])
def test_a_daemon_without_a_key_imports_no_large_library_that_it_does_not_use(
    agents, tmp_path, has_plugin
):
    agents.state_for = "all"
    unused, more = {"_hashlib", "_ssl", "cryptography"}, {}
    if has_plugin:
        (tmp_path / "small.py").write_text(
            "from serfd.hooks import hookimpl\n@hookimpl\ndef start(): pass"
        )
        more["config"] = {"plugin_dirs": ["."], "plugins": {"small": {}}}
    else:
        unused.add("tomli")
    agent = agents.start("serfd", "n1", env={"PYTHONPROFILEIMPORTTIME": "1"}, **more)
    imported = {line.rpartition("|")[2].strip() for line in agent.log().splitlines()}
    assert ("serfd.plugin_host.child.server" if has_plugin else "serfd.agent.agent") in imported
    assert imported & unused == set()


@pytest.mark.slow
def test_a_daemon_imports_what_runs_plugins_only_with_its_first_plugin(agents, tmp_path):
    def imported():
        lines = (line for line in agent.log().splitlines() if line.startswith("import time:"))
        names = {line.rpartition("|")[2].strip() for line in lines}
        return {it for it in names if it.startswith(for_plugins)}

    for_plugins = (
        "serfd.plugin_host.",
        "serfd.hooks",
        "serfd.system.http",
        "serfd.features.failover.operations",
        "serfd.features.failover.protocol",
    )
    (folder := tmp_path / "plugins.d").mkdir()
    env = {"PYTHONPROFILEIMPORTTIME": "1"}
    agents.state_for = "none"  # or the plugin would need its journal
    agent = agents.start("serfd", "n1", f"--drop-in-dir={folder}", env=env)
    with Connection(agent.rpc_addr) as client:
        client.call("reload")
        loading = "serfd.plugin_host.loading"
        assert imported() == {loading, f"{loading}.drop_ins", f"{loading}.installed_packages"}
        (folder / "box.py").write_text(PROVIDER)
        client.call("reload")
        assert "serfd.plugin_host.host" in imported()
        assert [each["State"] for each in client.plugins()] == ["running"]
        options = {
            "serfd.plugin_host.durable",
            "serfd.plugin_host.once",
            "serfd.plugin_host.resync",
        }
        assert "serfd.plugin_host.delivery" in imported()
        assert options.isdisjoint(imported())


@pytest.mark.slow
def test_a_daemon_without_plugins_drops_the_instances_that_one_has_provided(agents, tmp_path):
    def is_offered():
        with Connection(agent.rpc_addr) as client:
            return "box" in str(client.services())

    (folder := tmp_path / "plugins.d").mkdir()
    (folder / "box.py").write_text(PROVIDER)
    config = {"state_dir": str(tmp_path / "state")}
    agent = agents.start("serfd", "n1", f"--drop-in-dir={folder}", config=config)
    until("the instance is offered", is_offered)
    agent.process.terminate()
    agent.process.wait(60)
    (folder / "box.py").unlink()
    agent.restart()
    until_is(
        "the offer, long before it expires", is_offered, expected=False, limit=STOP_TIME_MAX / 4
    )


@pytest.mark.slow
def test_a_failed_start_leaves_no_socket(tmp_path):
    path = tmp_path / "rpc.sock"
    (tmp_path / "mine.py").write_text("1 / 0")
    config = {"rpc_addr": f"unix:{path}", "plugin_dirs": ["."], "plugins": {"mine": {}}}
    (tmp_path / "serfd.toml").write_text(toml(config))
    done = run(SERFD, "-bind=127.0.0.1:0", f"-config={tmp_path / 'serfd.toml'}")
    assert done.returncode != 0
    assert "ZeroDivisionError" in done.stderr
    assert not path.exists()


@pytest.mark.parametrize(
    ("command", "options", "stream"),
    [
        ((SERFD, "agent"), [], "out"),
        ((SERFCTL, "agent"), [], "out"),
        ((SERFD,), [], "err"),
        ((SERFD, "agent"), ["-log-stream=stderr"], "err"),
        ((SERFD,), ["-log-stream=stdout"], "out"),
    ],
    ids=["serfd agent", "serfctl agent", "serfd", "serfd agent to stderr", "serfd to stdout"],
)
def test_the_log_goes_to_stdout_as_an_agent_and_otherwise_to_stderr(
    tmp_path, command, options, stream
):
    bind, rpc_addr = addresses()
    argv = [*command, f"-bind={bind}", f"-rpc-addr={rpc_addr}", *options]
    files = {"out": tmp_path / "out", "err": tmp_path / "err"}
    with (
        files["out"].open("wb") as out,
        files["err"].open("wb") as err,
        subprocess.Popen(argv, stdout=out, stderr=err) as process,
    ):
        try:
            until(
                "the log shows the start",
                lambda: "Serf agent starting" in files[stream].read_text(),
            )
        finally:
            process.send_signal(signal.SIGTERM)
    assert "serfd" in files["out"].read_text()  # the banner
    (other,) = files.keys() - {stream}
    assert "Serf agent starting" not in files[other].read_text()


@pytest.mark.slow
@pytest.mark.parametrize(
    "redirections",
    ["2>&-", "<&- >&- 2>&-", ">/dev/full", ">/dev/full 2>/dev/full"],
)
def test_the_daemon_runs_with_closed_or_full_standard_files(agents, redirections):
    shell = ("sh", "-c", f'exec "$0" "$@" {redirections}', SERFD, "agent")
    agent = prepared(agents, "odd", program=shell)
    agents.launch(agent)
    agent.signal(signal.SIGTERM)
    assert agent.exit_code() == 1


@pytest.mark.slow
def test_the_daemon_survives_the_end_of_its_logs_reader(agents, tmp_path):
    shell = ("bash", "-c", 'echo $$ > pid; exec "$0" "$@" 2> >(head -n 1 > first)', SERFD)
    agent = prepared(agents, "unread", "-log-level=trace", program=shell)
    agents.launch(agent)
    until("a line was read", (tmp_path / "first").read_text)
    for number in range(20):
        with agent.client() as client:
            client.event(f"e{number}", b"", coalesce=False)
    assert agent.statuses() == {"unread": "alive"}
    agent.signal(signal.SIGINT)
    assert agent.exit_code() == 0


@pytest.mark.slow
def test_a_log_in_json_contains_nothing_else(agents):
    agent = agents.start("serfd", "json", config={"log_format": "json"})
    agent.signal(signal.SIGTERM)
    agent.exit_code()
    messages = [json.loads(line)["message"] for line in agent.log().splitlines()]
    assert any(" running! Node name: 'json'; Bind addr: " in message for message in messages)


@pytest.mark.slow
def test_arguments_after_the_options_are_ignored_as_by_serf_and_logged(agents):
    agent = prepared(agents, "slip", "-tag=a=b", "/dev/null", "-tag=c=d", program=(SERFD, "agent"))
    agents.launch(agent)
    assert agent.members()["slip"].tags == {"a": "b"}
    assert "[WARN] agent: Ignored on the command line: its last 2 word(s)" in agent.log()


@pytest.mark.slow
def test_the_program_runs_agents_and_commands_under_any_name(agents, tmp_path):
    serf = tmp_path / "serf"
    serf.symlink_to(SERFD)
    for name in (SERFD, SERFCTL, str(serf)):
        agent = prepared(agents, f"one-{Path(name).name}", program=(name, "agent"))
        agents.launch(agent)
        done = run(name, "members", f"-rpc-addr={agent.rpc_addr}")
        assert done.stdout.split()[0] == agent.name
        # The names that pidof and ps show.
        proc = Path(f"/proc/{agent.pid}")
        assert (proc / "comm").read_text() == f"{Path(name).name}\n"
        assert (proc / "cmdline").read_bytes().startswith(f"{name}\0agent\0-node=".encode())


@pytest.mark.slow
def test_a_tag_with_the_name_of_a_setting_causes_a_warning(agents, tmp_path):
    config = {"tags": {"snapshot_path": "x", "role": "web"}}
    agent = agents.start("serfd", "tagged", config=config)
    warning = "[WARN] agent: The tag 'snapshot_path' has the name of a setting."
    assert agent.log().count(warning) == 1
    done = run(SERFD, "-check", "-config", str(tmp_path / "tagged.toml"))
    assert done.returncode == 0
    assert warning in done.stderr


TLS_PLUGIN = """
import asyncio.sslproto
import ssl

from serfd.hooks import hookimpl
from twisted.internet.protocol import ClientFactory, Protocol
from twisted.internet.ssl import Certificate, optionsForClientTLS, trustRootFromCertificates


class Greeting(Protocol):
    def connectionMade(self):
        self.transport.write(b"hello")


class Plugin:
    def __init__(self, agent):
        self._reactor = agent.reactor

    @hookimpl
    def start(self):
        assert asyncio.sslproto.ssl.SSLContext is ssl.SSLContext
        with open({authority!r}) as file:
            trusted = trustRootFromCertificates([Certificate.loadPEM(file.read())])
        options = optionsForClientTLS("127.0.0.1", trusted)
        self._reactor.connectSSL("127.0.0.1", {port}, ClientFactory.forProtocol(Greeting), options)
"""


@pytest.mark.slow
def test_a_plugin_can_use_tls_with_twisted_and_asyncio(agents, tmp_path):
    authority = Authority(tmp_path)
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    context.load_cert_chain(*authority.sign("server", "127.0.0.1"))
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.settimeout(60)
        source = TLS_PLUGIN.format(authority=str(authority.file), port=server.getsockname()[1])
        (tmp_path / "secure.py").write_text(source)
        config = {"plugin_dirs": ["."], "plugins": {"secure": {}}}
        agents.start("serfd", "secure", config=config)
        accepted, _ = server.accept()
        accepted.settimeout(60)
        with context.wrap_socket(accepted, server_side=True) as secure:
            assert secure.recv(5) == b"hello"


def test_the_printed_example_configuration_is_valid_and_the_unit_runs_this_program(tmp_path):
    example = run(SERFD, "--example-config", cwd=tmp_path).stdout
    (tmp_path / "serfd.toml").write_text(example)
    assert run(SERFD, "--check", "--config=serfd.toml", cwd=tmp_path).returncode == 0
    assert f"\nExecStart={SERFD} --config-dir /etc/serfd\n" in run(SERFD, "--print-unit").stdout


@pytest.mark.parametrize(
    "option", ["--help", "--version", "--check", "--example-config", "--print-unit"]
)
def test_requested_output_that_cannot_be_written_is_an_error(option):
    with open("/dev/full", "wb") as full:
        command = [SERFD, option, "-bind=127.0.0.1"]
        done = subprocess.run(command, stdout=full, stderr=subprocess.PIPE)
    assert done.returncode == 1
    assert done.stderr == b"serfd: cannot write output: No space left on device\n"


def test_start_stop_daemon_finds_the_daemon_by_its_name(agents, tmp_path):
    program = require("start-stop-daemon")
    agent = agents.prepare("serfd", "managed")
    agents.launch(agent)
    (tmp_path / "pid").write_text(f"{agent.pid}\n")
    selection = ("--pidfile", str(tmp_path / "pid"), "--name", "serfd")
    assert run(program, "--status", *selection).returncode == 0
    # The daemon is already running.
    assert run(program, "--start", *selection, "--startas", SERFD).returncode == 1
    assert run(program, "--stop", *selection).returncode == 0
    assert agent.exit_code() == 1


@pytest.mark.slow
def test_a_second_daemon_in_serfs_spelling_changes_no_file(agents, tmp_path):
    first = agents.start("serfd", "first", f"-snapshot={tmp_path / 'snapshot'}")
    before = until("the snapshot is written", (tmp_path / "snapshot").read_bytes)
    options = (f"-snapshot={tmp_path / 'snapshot'}", f"-tags-file={tmp_path / 'tags'}")
    second = run(SERFD, "agent", f"-bind={first.bind}", f"-rpc-addr={first.rpc_addr}", *options)
    assert second.returncode == 2
    assert "Address already in use; another agent may be running" in second.stderr
    assert (tmp_path / "snapshot").read_bytes().startswith(before)
    assert not (tmp_path / "tags").exists()
    assert first.statuses() == {"first": "alive"}


def test_the_second_daemon_with_one_state_directory_starts_with_a_warning(agents, tmp_path):
    config = {"state_dir": str(tmp_path / "state")}
    first, second = (agents.start("serfd", name, config=config) for name in ("n1", "n2"))
    until("it has warned", lambda: "in use by another daemon" in second.log())
    assert "another daemon" not in first.log()


def test_a_check_beside_a_running_daemon_is_not_taken_for_a_second_one(agents, tmp_path):
    config = {"state_dir": str(tmp_path / "state"), "snapshot_path": str(tmp_path / "snapshot")}
    agent = agents.start("serfd", "n1", config=config)
    checked = run(SERFD, "--check", "--config=n1.toml", cwd=tmp_path)
    assert checked.returncode == 0, checked.stderr
    assert "another daemon" not in checked.stdout + checked.stderr + agent.log()


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root to hide /proc")
def test_a_start_without_proc_names_the_cause():
    hide = [
        "unshare",
        "--mount",
        "--net",
        "sh",
        "-c",
        'mount -t tmpfs none /proc && exec "$@"',
        "sh",
    ]
    done = run(*hide, SERFD, "--bind=127.0.0.1")
    assert done.returncode == 2
    assert done.stderr.startswith("serfd: /proc is not mounted")
