"""The program's command line: which files it reads, in which order, and how it reports errors."""

import base64
import re
import socket

import pytest

from serfd import __version__
from tests.end_to_end.processes import SERFD, Records, all_see_exactly, free_port, run, toml, until
from tests.own_network import new_network

pytestmark = pytest.mark.daemon

ANYWHERE = ("-bind=127.0.0.1:0", "-rpc-addr=127.0.0.1:0")
LOG_LINE = re.compile(r"\d{4}/\d\d/\d\d \d\d:\d\d:\d\d \[[A-Z]+\] ")


TRANSIENT = (
    "cannot listen on ",
    "cannot resolve ",
    "does not exist; this host has",
    "has no address",
)
"""Words in reasons that may be gone at the next start, such as an address that is missing yet."""


def startup_error(*options, cwd=None, status=78):
    """Run serfd, which must fail, and return the one line in which it reports why."""
    done = run(SERFD, *options, cwd=cwd)
    assert done.returncode == status
    assert "Traceback" not in done.stderr
    assert done.stderr.splitlines()[-1].startswith("serfd: ")
    errors = [line for line in done.stderr.splitlines() if not LOG_LINE.match(line)]
    assert len(errors) == 1, errors
    assert errors[0].startswith("serfd: ")
    return errors[0].removeprefix("serfd: ")


# Errors


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("node_name = ", "not valid TOML: line 1, column 13: invalid value"),
        ("nod_name = 'a'", "unknown key 'nod_name'; did you mean 'node_name'?"),
        ("[gossip]\nprobe = 1", "unknown key 'probe' in [gossip]"),
        ("log_level = 'LOUD'", "log_level 'LOUD' is unknown, expected one of TRACE, DEBUG,"),
        ("tags = ['web']", "tags must be a table, not a list"),
        ("protocol = 9", "protocol must be at most 5, not 9"),
        ("[gossip]\nprobe_interval = '1 s'", "'1 s' is not a duration like '500ms', '10s'"),
        ("[gossip]\nprobe_timeout = '2s'", "must be shorter than probe_interval (1s)"),
        ("advertise = '127.0.0.1:99999'", "'99999' is not a port, expected 0 to 65535"),
        ("encrypt_key = 'c2hvcnQ='", "encrypt_key holds 5 bytes, expected 16, 24 or 32"),
        ("encrypt_key = 'no base64!'", "encrypt_key is not base64"),
    ],
)
def test_an_error_in_the_file_is_reported_with_the_file_and_what_was_expected(
    tmp_path, text, reason
):
    (tmp_path / "serfd.toml").write_text(text)
    line = startup_error(*ANYWHERE, "--config", "serfd.toml", cwd=tmp_path)
    assert line.startswith(("serfd.toml:1: ", "serfd.toml:2: ", "serfd.toml: not valid TOML"))
    assert reason in line
    assert "c2hvcnQ=" not in line
    # --check reports the same, before a daemon is restarted.
    assert startup_error("--check", "--config", "serfd.toml", cwd=tmp_path) == line


@pytest.mark.parametrize(
    ("files", "options", "reason"),
    [
        ({}, ["-config=nope.toml"], "cannot read nope.toml: No such file or directory"),
        ({}, ["-config-dir=nope"], "cannot read nope: No such file or directory"),
        ({"a.toml": b"\xff"}, ["-config=a.toml"], "a.toml: not UTF-8 text"),
        ({}, ["-keyring-file=nope"], "keyring_file nope: No such file or directory"),
        ({"k": b"{}"}, ["-keyring-file=k"], "keyring_file k: expected a JSON list of base64 keys"),
        ({"k": b"[]"}, ["-keyring-file=k"], "keyring_file k: expected a JSON list of base64 keys"),
        ({"k": b"["}, ["-keyring-file=k"], "keyring_file k: "),
        ({"k": b'["AAAA"]'}, ["-keyring-file=k"], "keyring_file k: key 1 holds 3 bytes"),
        ({}, ["-encrypt=AAAA"], "encrypt_key holds 3 bytes, expected 16, 24 or 32"),
        ({}, [f"-encrypt={'A' * 22}==", "-keyring-file=k"], "exclude each other: give one"),
        ({}, ["-tag=web"], "Invalid tag: 'web', expected KEY=VALUE"),
        ({"t": b"x"}, ["-tags-file=t"], "tags_file t: Failed to decode tags file: Expecting value"),
        ({"t": b'{"a": "%s"}' % (b"x" * 600)}, ["-tags-file=t"], "Encoded length of tags exceeds"),
        ({}, ["-tags-file=t", "-tag=a=b"], "Tags config not allowed while using tag files: "),
        ({}, ["-tags-file=t", "-role=web"], "Tags config not allowed while using tag files: "),
        ({"old.json": b"{"}, ["-config-dir=."], "old.json: not valid JSON: Expecting property na"),
        ({"old": b'{"nodename": "a"}'}, ["-config-file=old"], "did you mean 'node_name'?"),
        ({}, [f"-tag=a={'x' * 600}"], "Encoded length of tags exceeds limit of 512 bytes"),
        ({}, ["-protocol=five"], "-protocol: 'five' is not a number"),
        ({}, ["-retry-interval=soon"], "command line: retry_interval: 'soon' is not a duration"),
        ({}, ["-retry-interval=--1s"], "command line: retry_interval: '--1s' is not a duration"),
        (
            {},
            ["-bind=127.0.0.1:nobodys-port"],
            "bind: 'nobodys-port' is neither a port from 0 to 65535 ",
        ),
        (
            {},
            ["-check", "-rpc-addr=127.0.0.1:-5"],
            "rpc_addr: '-5' is neither a port from 0 to 65535 ",
        ),
        ({}, ["-advertise=:7946"], "advertise ':7946' has no host"),
        ({}, ["-profile=moon"], "profile"),
        ({}, ["-iface=nope0"], "interface 'nope0' does not exist; this host has "),
        (
            {},
            ["-discover=a", "-mdns-iface=nope0"],
            "interface 'nope0' does not exist; this host has",
        ),
        ({}, ["-mdns-iface=lo"], "mDNS interface specified without enabling mDNS discovery: "),
        (
            {},
            ["-discover=a", "-mdns-disable-ipv4", "-mdns-disable-ipv6"],
            "Invalid mDNS configuration: both IPv4 and IPv6 are disabled",
        ),
        ({}, ["-iface=lo", "-bind=127.0.0.9:0"], "interface 'lo' has no address '127.0.0.9'"),
        ({}, ["-bind=198.51.100.7:7946"], "cannot listen on 198.51.100.7:7946 (TCP, bind): "),
        ({}, ["-bind=nobody.invalid"], "bind: cannot resolve 'nobody.invalid'"),
        ({}, ["-rpc-addr=nobody.invalid:1"], "rpc_addr: cannot resolve 'nobody.invalid'"),
        ({}, ["-event-handler=bogus=x"], "Invalid event script: Event 'bogus' invoking 'x'"),
    ],
    ids=lambda value: " ".join(value)[:40] if isinstance(value, list) else "",
)
def test_an_error_in_an_option_or_a_file_it_names_is_reported_in_one_line(
    tmp_path, files, options, reason
):
    for name, content in files.items():
        (tmp_path / name).write_bytes(content)
    status = 2 if any(words in reason for words in TRANSIENT) else 78
    line = startup_error(*ANYWHERE, *options, cwd=tmp_path, status=status)
    assert reason in line
    assert "AAAA" not in line


@pytest.mark.parametrize(
    ("options", "reason"),
    [
        (["--nod=a"], "flag provided but not defined: -nod"),
        (["-join"], "flag needs an argument: -join"),
        (["-check=perhaps"], 'invalid boolean value "perhaps" for -check'),
        (["---node=a"], "bad flag syntax: ---node=a"),
        (["-node=a", "join"], "unexpected argument 'join'"),
    ],
)
def test_a_misspelled_option_is_reported_with_a_hint_to_the_help(options, reason):
    done = run(SERFD, *options)
    assert done.returncode == 78
    assert done.stderr.startswith(f"serfd: {reason}")
    assert done.stderr.endswith("\nserfd --help lists the options.\n")


def test_a_similar_option_is_suggested():
    assert "did you mean -node?" in run(SERFD, "--nod=a").stderr.lower()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("plugin", "reason"),
    [
        (None, "no plugin 'mine' for [plugins.mine]"),
        ("import nothing_of_this_name", "ModuleNotFoundError: No module named 'nothing_of_this"),
        ("def", "plugin 'mine' cannot be imported"),
        ("x = 1", "no hooks found; mark them with @hookimpl"),
        ("class Plugin:\n    def __init__(self, agent): 1 / 0", "ZeroDivisionError: division"),
    ],
)
def test_a_plugin_that_cannot_be_loaded_is_reported_at_start_and_by_check(tmp_path, plugin, reason):
    if plugin is not None:
        (tmp_path / "mine.py").write_text(plugin)
    (tmp_path / "serfd.toml").write_text(
        toml({"plugin_dirs": [str(tmp_path)], "plugins": {"mine": {}}})
    )
    # An error in a plugin's own code may be transient.
    status = 2 if "ZeroDivisionError" in reason else 78
    line = startup_error(*ANYWHERE, "-config=serfd.toml", cwd=tmp_path, status=status)
    assert reason in line
    assert startup_error("--check", "-config=serfd.toml", cwd=tmp_path, status=status) == line
    # The node already was a member of its own cluster, but nothing is logged about that.
    assert run(SERFD, *ANYWHERE, "-config=serfd.toml", cwd=tmp_path).stderr == f"serfd: {line}\n"


@pytest.mark.parametrize(
    ("kind", "option", "reason"),
    [
        (socket.SOCK_STREAM, "-bind", "(TCP, bind): Address already in use; another agent may"),
        (socket.SOCK_DGRAM, "-bind", "(UDP, bind): Address already in use; another agent may"),
        (socket.SOCK_STREAM, "-rpc-addr", "(TCP, rpc_addr): Address already in use; another agen"),
    ],
)
def test_an_address_in_use_is_reported(kind, option, reason):
    with socket.socket(socket.AF_INET, kind) as taken:
        taken.bind(("127.0.0.1", free_port()))
        if kind == socket.SOCK_STREAM:
            taken.listen()
        address = f"127.0.0.1:{taken.getsockname()[1]}"
        line = startup_error(*ANYWHERE, f"{option}={address}", status=2)
    assert line.startswith(f"cannot listen on {address} {reason}")


@pytest.mark.parametrize(
    ("target", "reason"),
    [
        ("127.0.0.1:1", "Failed to join 127.0.0.1: dial tcp 127.0.0.1:1: connect: connection refu"),
        # The C library refuses such a name by itself, so the answer needs no name server.
        ("none!.invalid", "Failed to resolve none!.invalid: lookup none!.invalid: no such host"),
        ("127.0.0.1:x", "'x' is not a port"),
    ],
)
def test_a_join_at_start_without_an_answer_ends_the_daemon(target, reason):
    assert reason in startup_error(*ANYWHERE, f"-join={target}", status=2)


@pytest.mark.slow
def test_retry_join_gives_up_after_the_configured_number_of_attempts():
    options = ("-retry-join=127.0.0.1:1", "-retry-interval=1s", "-retry-max=1")
    line = startup_error(*ANYWHERE, *options, status=2)
    assert "no address of retry_join answered in 2 tries: " in line
    assert "connection refused" in line


# Options and files


def test_rpc_that_is_open_to_the_network_is_reported_with_a_warning():
    done = run(SERFD, "--check", "-bind=127.0.0.1:0", "-rpc-addr=0.0.0.0:0")
    assert done.returncode == 0
    assert "RPC listens on 0.0.0.0 without rpc_auth" in done.stderr


@pytest.mark.slow
def test_a_machine_without_a_private_address_can_check_a_configuration_but_not_start():
    with new_network():
        checked, started = run(SERFD, "--check"), run(SERFD)
    assert checked.returncode == 0
    assert checked.stdout == "The configuration is good. Plugins: none.\n"
    assert "serfd would not start on this machine now: no private IP address" in checked.stderr
    assert started.returncode == 2
    assert "no private IP address" in started.stderr


def test_only_a_check_without_other_options_says_that_it_has_read_no_file():
    bare = run(SERFD, "--check")
    assert (bare.returncode, bare.stdout) == (0, "The configuration is good. Plugins: none.\n")
    assert "no file was read" in bare.stderr
    assert "serfd --config-dir /etc/serfd --check\n" in bare.stderr
    assert "no file" not in run(SERFD, "--check", "--bind=127.0.0.1").stderr


def test_check_reports_a_good_configuration_and_binds_nothing(tmp_path):
    (tmp_path / "quiet.py").write_text("class Plugin:\n    def __init__(self, agent): ...\n")
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        taken.listen()
        address = f"127.0.0.1:{taken.getsockname()[1]}"
        config = {"bind": address, "rpc_addr": address, "plugin_dirs": ["."]}
        (tmp_path / "serfd.toml").write_text(toml({**config, "plugins": {"quiet": {}}}))
        done = run(SERFD, "--check", "--config", "serfd.toml", cwd=tmp_path)
    assert (done.returncode, done.stderr) == (0, "")
    assert done.stdout == "The configuration is good. Plugins: quiet.\n"


@pytest.mark.parametrize("spelling", ["-version", "--version", "-v"])
def test_serfd_prints_its_version(spelling):
    done = run(SERFD, spelling)
    assert (done.returncode, done.stdout, done.stderr) == (0, f"{__version__}\n", "")


def test_the_help_lists_every_option():
    from serfd.daemon.main import OPTIONS

    done = run(SERFD, "--help")
    assert (done.returncode, done.stderr) == (0, "")
    for option in OPTIONS:
        assert f"\n  -{option.name} " in done.stdout
    short = run(SERFD, "agent", "-node=a", "-h")
    assert (short.returncode, short.stdout, short.stderr) == (0, done.stdout, "")


@pytest.mark.slow
def test_negative_numbers_and_durations_are_accepted_as_serf_accepts_them(tmp_path):
    (tmp_path / "serfd.toml").write_text("retry_max_attempts = 5")
    odd = ("-retry-max=-1", "-protocol=-1", "-retry-interval=-1s", "-broadcast-timeout", "-1s")
    done = run(SERFD, "-check", *ANYWHERE, "-config=serfd.toml", *odd, cwd=tmp_path)
    assert done.returncode == 0
    assert [line[20:] for line in done.stderr.splitlines()] == [
        "[WARN] agent: 'RetryInterval' is too low. Setting to 1s",
        "[WARN] agent: 'BroadcastTimeout' is too low. Setting to 1s",
    ]


def test_later_files_override_earlier_ones_then_files_in_directories_then_options(agents, tmp_path):
    folder = tmp_path / "conf.d"
    folder.mkdir()
    tags = {"from": "first", "first": "yes"}
    (tmp_path / "first.toml").write_text(toml({"node_name": "first", "tags": tags}))
    tags = {"from": "b", "b": "yes"}
    (folder / "b.toml").write_text(toml({"node_name": "b", "tags": tags}))
    (folder / "a.toml").write_text(toml({"node_name": "a", "tags": {"from": "a", "a": "yes"}}))
    (folder / "c.toml.disabled").write_text("this is not TOML")
    agent = agents.start(
        "serfd", "flag", "--config", "first.toml", "--config-dir=conf.d", "--tag", "flag=yes"
    )
    all_see_exactly([agent], {"flag": "alive"})
    assert agent.members()["flag"].tags == {
        "from": "b", "first": "yes", "a": "yes", "b": "yes", "flag": "yes",
    }  # fmt: skip


@pytest.mark.parametrize(
    "spell",
    [
        lambda name, value: [f"-{name}={value}"],
        lambda name, value: [f"--{name}={value}"],
        lambda name, value: [f"-{name}", value],
        lambda name, value: [f"--{name}", value],
    ],
    ids=["-name=value", "--name=value", "-name value", "--name value"],
)
def test_options_may_be_spelled_in_every_way_that_serf_accepts(agents, spell):
    key = base64.b64encode(bytes(16)).decode()
    options = {"tag": "role=web", "profile": "wan", "encrypt": key, "log-level": "debug"}
    words = [word for name, value in options.items() for word in spell(name, value)]
    agent = agents.start("serfd", "named", *words, "-disable-compression")
    assert agent.members()["named"].tags == {"role": "web"}
    for line in ("Encrypted: true", "Profile: wan", "Compression: false", "Node name: 'named'"):
        assert line in agent.log()


def test_the_banner_shows_the_ports_that_the_system_chose(agents):
    agent = agents.prepare("serfd", "free")
    agent.launch("127.0.0.1:0", "127.0.0.1:0")

    def shown(what: str) -> str:
        found = re.search(rf"{what}: '(127.0.0.1:\d+)'", agent.log())
        return found[1] if found else ""

    agent.rpc_addr = until("the banner shows the RPC address", lambda: shown("RPC addr"))
    agent.bind = shown("Bind addr")
    agent.wait_until_ready()
    assert agent.members()["free"].address == agent.bind
    # Other agents reach it at that address.
    friend = agents.start("serfd", "friend")
    records = Records(agent, "member-join")
    friend.join(agent)
    joined = records.wait("the join of friend", lambda record: True)
    assert [member["Name"] for member in joined["Members"]] == ["friend"]
