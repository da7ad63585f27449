"""What a configuration may contain, how sources are merged, and the errors of invalid ones."""

import base64
import os
import re
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import pytest

from serfd.base.errors import ConfigError
from serfd.config import toml
from serfd.config.durations import SignedSeconds
from serfd.config.load import load
from serfd.config.settings import PROFILES, Config, GossipConfig

KEY = base64.b64encode(b"k" * 32).decode()


def write(path: Path, text: str) -> Path:
    path.write_text(text, encoding="utf-8")
    return path


def error_of(*paths: Path, flags: Mapping[str, Any] | None = None) -> str:
    """Return the whole error message, which every test below compares exactly."""
    with pytest.raises(ConfigError) as raised:
        load(paths, flags=flags)
    return str(raised.value)


def without_line(error):
    return re.sub(r"(?<=\.toml):\d+", "", error)


# One file.


def test_without_any_file_all_settings_have_their_defaults() -> None:
    assert load([]) == Config()


def test_with_an_empty_file_all_settings_have_their_defaults(tmp_path: Path) -> None:
    assert load([write(tmp_path / "empty.toml", "")]) == Config()


@pytest.mark.parametrize(
    ("text", "config"),
    [
        ('node_name = "n1"', Config(node_name="n1")),
        ('bind = "[::1]:7000"', Config(bind="[::1]:7000")),
        ('start_join = ["a", "b:1"]', Config(start_join=["a", "b:1"])),
        ('retry_interval = "1m30s"', Config(retry_interval=SignedSeconds(90))),
        ('retry_interval = "-1s"', Config(retry_interval=SignedSeconds(-1))),
        ('broadcast_timeout = "-1m"', Config(broadcast_timeout=SignedSeconds(-60))),
        ('log_level = "debug"', Config(log_level="debug")),
        (f'encrypt_key = "{KEY}"', Config(encrypt_key=KEY)),
        ('[tags]\nrole = "web"\nempty = ""', Config(tags={"role": "web", "empty": ""})),
        ("[gossip]\nretransmit_mult = 2", Config(gossip=GossipConfig(retransmit_mult=2))),
        ('profile = "wan"', Config(profile="wan", gossip=PROFILES["wan"])),
        ("[plugins.a]\n[plugins.b]\nx = 1", Config(plugins={"a": {}, "b": {"x": 1}})),
    ],
)
def test_settings_in_a_file_replace_the_defaults(tmp_path: Path, text: str, config: Config) -> None:
    assert load([write(tmp_path / "serfd.toml", text)]) == config


PLUGINS = "Write a table [plugins.NAME] for each plugin, or set drop_in_dir to their folder"


@pytest.mark.parametrize(
    ("text", "error"),
    [
        # Unknown keys.
        ('nod_name = "x"', "unknown key 'nod_name'; did you mean 'node_name'?"),
        ("xyz = 1", "unknown key 'xyz'"),
        ("[gosip]", "unknown key 'gosip'; did you mean 'gossip'?"),
        (
            '[gossip]\nprobe_intervall = "1s"',
            "unknown key 'probe_intervall' in [gossip]; did you mean 'probe_interval'?",
        ),
        ('probe_interval = "1s"', "unknown key 'probe_interval'. It belongs in [gossip]"),
        (
            "[gossip]\ndisable_ipv6 = true",
            "unknown key 'disable_ipv6' in [gossip]. It belongs in [mdns]",
        ),
        ("[dns]", "unknown key 'dns'. That is a plugin: write [plugins.dns]"),
        ("[hosts]", "unknown key 'hosts'. That is a plugin: write [plugins.hosts]"),
        # Wrong types.
        ('protocol = "5"', "protocol must be an integer, not the string '5'"),
        ("protocol = true", "protocol must be an integer, not a boolean"),
        (
            'start_join = "a"',
            "start_join must be a list, not the string 'a'. Write a list, as in [\"a\"]",
        ),
        ('start_join = ["a", 5]', "start_join[1] must be a string, not the integer 5"),
        ("[tags]\nok = 'x'\nn = 5", "tags.n must be a string, not the integer 5"),
        ("[tags.role]\na = 'b'", "tags.role must be a string, not a table"),
        ("gossip = 5", "gossip must be a table, not the integer 5"),
        (
            "[plugins.ok]\n[plugins]\nx = 5",
            f"plugins.x must be a table, not an integer. {PLUGINS}",
        ),
        ("plugins = 5", f"plugins must be a table, not an integer. {PLUGINS}"),
        (
            "[gossip]\npacket_size_max = 1e3",
            "gossip.packet_size_max must be an integer, not the number 1000.0",
        ),
        # Out of range.
        ("protocol = 9", "protocol must be at most 5, not 9"),
        ("protocol = 1", "protocol must be at least 2, not 1"),
        ("retry_max_attempts = -1", "retry_max_attempts must be at least 0, not -1"),
        (
            "[gossip]\npacket_size_max = 511",
            "gossip.packet_size_max must be at least 512, not 511",
        ),
        (
            "[gossip]\npacket_size_max = 65001",
            "gossip.packet_size_max must be at most 65000, not 65001",
        ),
        # Durations.
        (
            "retry_interval = 30",
            'retry_interval must be a duration, such as "5s"',
        ),
        (
            '[gossip]\nprobe_interval = "2 sec"',
            "gossip.probe_interval: '2 sec' is not a duration like '500ms', '10s', '5m' or '24h'",
        ),
        ('hook_timeout = "0s"', "hook_timeout must be longer than 0"),
        ('reconnect_interval = "0"', "reconnect_interval must be longer than 0"),
        ('[gossip]\ngossip_interval = "0"', "gossip: gossip_interval must be longer than 0"),
        (
            '[gossip]\nprobe_timeout = "1s"',
            "gossip: probe_timeout (1s) must be shorter than probe_interval (1s)",
        ),
        (
            'profile = "wan"\n[gossip]\nprobe_interval = "2s"',
            "gossip: probe_timeout (3s) must be shorter than probe_interval (2s)",
        ),
        # Strings with their own syntax.
        (
            'log_format = "xml"',
            "log_format 'xml' is unknown, expected one of text, json",
        ),
        (
            'syslog_facility = "LOCAL8"',
            "syslog_facility 'LOCAL8' is unknown, expected one of KERN, USER, MAIL, DAEMON, AUTH, "
            "SYSLOG, LPR, NEWS, UUCP, CRON, AUTHPRIV, FTP, LOCAL0, LOCAL1, LOCAL2, LOCAL3, "
            "LOCAL4, LOCAL5, LOCAL6, LOCAL7",
        ),
        (
            'statsd_addr = "localhost:statsd"',
            "statsd_addr 'localhost:statsd': 'statsd' is not a port, expected 0 to 65535",
        ),
        (
            'statsite_addr = ":8125"',
            "statsite_addr ':8125' has no host",
        ),
        (
            'log_level = "LOUD"',
            "log_level 'LOUD' is unknown, expected one of TRACE, DEBUG, INFO, WARN, ERR",
        ),
        ('profile = "moon"', "profile 'moon' is unknown, expected one of lan, wan, local"),
        ('profile = ""', "profile '' is unknown, expected one of lan, wan, local"),
        ('bind = "h:65536"', "bind 'h:65536': '65536' is not a port, expected 0 to 65535"),
        ('rpc_addr = "h:99999"', "rpc_addr 'h:99999': '99999' is not a port, expected 0 to 65535"),
        *(
            (
                f'rpc_addr = "{address}"',
                f"rpc_addr {address!r}: expected an absolute path, like 'unix:/run/serfd/rpc.sock'",
            )
            for address in ("unix:", "unix:rpc.sock")
        ),
        (
            f'rpc_addr = "unix:/{"x" * 107}"',
            "rpc_addr: the path of the socket has 108 bytes, at most 107 are allowed: choose a "
            "shorter one, like 'unix:/run/serfd/rpc.sock'",
        ),
        *(
            (
                f'rpc_socket_mode = "{mode}"',
                f"rpc_socket_mode {mode!r} is not a mode like '0600' or '0660'",
            )
            for mode in ("", "0680", "rw-------", "01777", "60", "0o600", "٠600")
        ),
        (
            'rpc_addr = "unix:/run/rpc.sock"\n[rpc_tls]\ncertificate = "c"\nprivate_key = "k"',
            "rpc_tls and a unix rpc_addr exclude each other: TLS is for RPC over TCP",
        ),
        *(
            (
                f'[rpc_tls]\n{key} = "x"',
                "rpc_tls: certificate and private_key belong together: give both, or neither",
            )
            for key in ("certificate", "private_key")
        ),
        (
            '[rpc_tls]\nclient_authority = "x"',
            "rpc_tls: client_authority needs a certificate and a private_key",
        ),
        (
            '[rpc_tls]\ncertficate = "x"',
            "unknown key 'certficate' in [rpc_tls]; did you mean 'certificate'?",
        ),
        ('advertise = ":7946"', "advertise ':7946' has no host"),
        ('advertise = "[::1"', "advertise '[::1' is not an address like '[::1]:7946'"),
        ('advertise = "[::1]7"', "advertise '[::1]7' is not an address like '[::1]:7946'"),
        (
            f'cluster_label = "{"ü" * 128}"',
            "cluster_label has 256 bytes of UTF-8, at most 255 are allowed",
        ),
        (
            'cidrs_allowed = ["10.0.0.0/8", "10.0.0.0/33"]',
            "cidrs_allowed: '10.0.0.0/33' is not a network like '10.0.0.0/8' or 'fd00::/8'",
        ),
        (
            f'discover = "{"ü" * 29}"',
            f"discover {'ü' * 29!r} cannot be part of a DNS name: expected at most 57 bytes of "
            "UTF-8, and none of the parts between dots empty",
        ),
        (
            'discover = "a..b"',
            "discover 'a..b' cannot be part of a DNS name: expected at most 57 bytes of UTF-8, "
            "and none of the parts between dots empty",
        ),
        (
            'discover = "clu"\n[mdns]\ndisable_ipv4 = true\ndisable_ipv6 = true',
            "Invalid mDNS configuration: both IPv4 and IPv6 are disabled",
        ),
        (
            '[mdns]\ninterface = "eth0"',
            "mDNS interface specified without enabling mDNS discovery: [mdns] has an interface, "
            "but there is no `discover`",
        ),
        (
            'cidrs_allowed = ["example.org"]',
            "cidrs_allowed: 'example.org' is not a network like '10.0.0.0/8' or 'fd00::/8'",
        ),
        ('[tags]\n"" = "x"', "tags: a tag needs a name, found an empty one"),
        ('encrypt_key = "?"', "encrypt_key is not base64; `serfctl keygen` prints a good key"),
        (
            'encrypt_key = "c2hvcnQ="',
            "encrypt_key holds 5 bytes, expected 16, 24 or 32; `serfctl keygen` prints a good key",
        ),
        (
            f'encrypt_key = "{KEY}"\nkeyring_file = "keys.json"',
            "encrypt_key and keyring_file exclude each other: give one",
        ),
    ],
)
def test_an_error_names_the_file_the_key_the_value_and_what_was_expected(
    tmp_path: Path, text: str, error: str
) -> None:
    path = write(tmp_path / "serfd.toml", text)
    assert without_line(error_of(path)) == f"{path}: {error}"


@pytest.mark.parametrize(
    ("text", "line"),
    [
        ("# protocol = 3\nzone = 'protocol = 3'\nprotocol = 9", 3),
        ("\r\n\r\n'protocol' = 9\r\n", 3),
        ("[services.a]\nport = 1\n[services.b]\nport = '2'\n[services.c]\nport = 3", 4),
        ("[[services.a.checks]]\ntcp = 'a:1'\n[[services.a.checks]]\ntcp = 1", 4),
        ("[services.web--2]\nport = 'x'", 2),
        ("\nservices.a = { check = { htp = '/' } }", 2),
        ("\nretry_join = [\n'a',\n5]", 2),
        ("\n[plugin.a]\n[plugin.b]", 2),
        ("zone = 'a'\nlog_level = 'LOUD'", 2),
        ("[gossip]\n\nprobe_timeout = '5s'", 3),
        ("\n[rpc_tls]\nprivate_key = 'a'", 2),
    ],
)
def test_an_error_names_the_line_of_its_key(tmp_path, text, line):
    path = write(tmp_path / "serfd.toml", text)
    assert error_of(path).startswith(f"{path}:{line}: ")


@pytest.mark.parametrize(
    "text",
    [
        "[tags]\napp = 'web'\n'app.kubernetes.io' = 4",
        "[[services.a.checks]]\ntcp = 'a:1'\n[services.'a.checks']\nport = 'x'",
    ],
)
def test_an_error_in_a_key_with_dots_names_only_the_file(tmp_path, text):
    path = write(tmp_path / "serfd.toml", text)
    assert error_of(path).startswith(f"{path}: ")


def test_an_error_in_a_pipe_names_no_line_because_that_would_read_it_again():
    reading, writing = os.pipe()
    with open(reading, "rb"):
        with open(writing, "w") as pipe:
            pipe.write("protocol = 9")
        path = f"/dev/fd/{reading}"
        assert error_of(path) == f"{path}: protocol must be at most 5, not 9"


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("a = True", "1, column 5: invalid value (quote strings; write true and false in lower"),
        ("a = “b”", "1, column 5: invalid value (found LEFT DOUBLE QUOTATION MARK)"),
        ('a = "b\nc = 1', "1, column 7: the string has no closing quote"),
        ('a = "b', "1, column 7: the string has no closing quote"),
        ("a = 'b\nc = 1\n", "1, column 5: the string has no closing quote"),
        ("a = 'b\nc = 'd'", "1, column 7: the string has no closing quote"),
        ("a = 1\na = 2", "2, column 6: this key is already set"),
        ("[a]\n[a]", "2, column 3: this table is already declared"),
        ("a = 10.0.0.1", "1, column 9: unexpected text after the value or [table] (quote strings)"),
        ("a: 1", "1, column 2: expected key = value"),
        ("; a", "1, column 1: expected key = value, a [table] or a # comment"),
        ("a = ['b' 'c']", "1, column 10: the list lacks a comma"),
        ("a = {b = 1 c = 2}", "1, column 12: the table lacks a comma"),
        ('a = "\\d+"', "1, column 8: invalid escape (write \\\\ for a backslash"),
        ("a = 1\rb = 2", "1, column 6: expected newline or end of document after a statement (end"),
        ("[a\n", "1, column 3: expected ']' at the end of a table declaration"),
    ],
)
def test_a_syntax_error_has_its_place_and_says_what_to_change(tmp_path, text, error):
    path = write(tmp_path / "serfd.toml", text)
    assert error_of(path).startswith(f"{path}: not valid TOML: line {error}")


def test_a_file_that_does_not_exist_is_named(tmp_path: Path) -> None:
    path = tmp_path / "none.toml"
    assert error_of(path) == f"cannot read {path}: No such file or directory"


def test_an_invalid_path_is_named(tmp_path: Path) -> None:
    path = tmp_path / ("x" * 300)
    assert error_of(path) == f"cannot read {path}: File name too long"


def test_a_file_that_is_not_utf8_is_named(tmp_path: Path) -> None:
    path = tmp_path / "latin.toml"
    path.write_bytes(b'node_name = "\xe4"')
    assert error_of(path).startswith(f"{path}: not UTF-8 text: ")


@pytest.mark.parametrize(
    "text",
    [
        'encrypt_key = "SECRET"',
        "encrypt_key = 'SECRETSECRETSECRETSECRET'",
        'encrypt_key = ["SECRET"]',
        'encrypt_key = {SECRET = "SECRET"}',
        'encrypt-key = "SECRET"',
        "encrypt_key = SECRET",
        'encrypt_key = "SECRET',
        'rpc_auth = ["SECRET"]',
        'rpc_auth = {token = "SECRET"}',
        '[gossip]\nrpc_auth = "SECRET"',
        '[plugins]\nhook = "SECRET"',
        'plugins = ["SECRET"]',
        f'encrypt_key = "{KEY}SECRET"',
    ],
)
def test_an_error_never_shows_a_key_or_token(tmp_path: Path, text: str) -> None:
    error = error_of(write(tmp_path / "serfd.toml", text))
    assert "SECRET" not in error
    assert KEY not in error


@pytest.mark.parametrize("name", ["encrypt_key", "rpc_auth"])
@pytest.mark.parametrize("kind", ["toml", "json"])
def test_a_secret_setting_among_the_tags_is_rejected_with_advice(
    tmp_path: Path, name: str, kind: str
) -> None:
    error = (
        f"tags: a tag named {name!r} would show this secret setting to the whole cluster. "
        "Settings belong above the first [table] of the file"
    )
    text = f'[tags]\nrole = "web"\n{name} = "SECRET"' if kind == "toml" else ""
    text = text or f'{{"tags": {{"{name}": "SECRET"}}}}'
    path = write(tmp_path / f"serfd.{kind}", text)
    assert without_line(error_of(path)) == f"{path}: {error}"
    assert error in error_of(flags={"tags": {name: "SECRET"}})


def test_other_tags_with_names_of_settings_are_accepted_and_listed() -> None:
    tags = dict.fromkeys(("role", "profile", "name", "snapshot_path", "bind", "dc"), "x")
    config = load([], flags={"tags": tags})
    assert config.tags == tags
    assert config.tags_like_settings == ["snapshot_path", "bind"]


@pytest.mark.parametrize(
    ("text", "error"),
    [
        (
            "[tags]\nstart_join = ['a']",
            "tags.start_join must be a string, not a list",
        ),
        ("[tags]\nencrypt_key = ['a']", "tags.encrypt_key must be a string, not a list"),
        ("[gossip]\nrpc_auth = 'a'", "unknown key 'rpc_auth' in [gossip]"),
    ],
)
def test_the_error_of_a_setting_in_the_wrong_table_says_where_it_belongs(
    tmp_path: Path, text: str, error: str
) -> None:
    path = write(tmp_path / "serfd.toml", text)
    advice = ". Settings belong above the first [table] of the file"
    assert error_of(path) == f"{path}:2: {error}{advice}"


@pytest.mark.parametrize(
    "text",
    [
        "x = " + "[" * 100_000,
        "tags = " + "{a = " * 10_000,
        "plugins.x" + ".a" * 5_000 + " = 1",
        "[plugins" + ".x" * 5_000 + "]",
    ],
    ids=["lists", "inline tables", "dotted keys", "a heading"],
)
def test_excessive_nesting_is_an_error_of_the_file(tmp_path: Path, text: str) -> None:
    path = write(tmp_path / "serfd.toml", text)
    expected = (
        "not a configuration: its tables and lists are nested too deeply, more than 32 levels"
    )
    assert error_of(path) == f"{path}: {expected}"


@pytest.mark.parametrize("number", ["9" * 5_000, "0x" + "f" * 6_000, str(2**63), str(-(2**63) - 1)])
@pytest.mark.parametrize("place", ["protocol = {}", "[plugins.x]\ny = [{{z = {}}}]"])
def test_a_number_that_toml_does_not_allow_is_an_error_of_the_file(
    tmp_path: Path, number: str, place: str
) -> None:
    path = write(tmp_path / "serfd.toml", place.format(number))
    assert error_of(path) == f"{path}: not valid TOML: a number is larger than 64 bits"


def test_relative_paths_are_looked_up_beside_the_file_first(tmp_path: Path) -> None:
    folder = tmp_path / "etc"
    (folder / "plugins").mkdir(parents=True)
    (folder / "rpc.pem").touch()
    text = (
        "plugin_dirs = ['plugins', 'none', '/abs']\nsnapshot_path = 'rpc.pem'\n"
        "[rpc_tls]\ncertificate = 'rpc.pem'\nprivate_key = 'key.pem'"
    )
    config = load([write(folder / "serfd.toml", text)], flags={"tags_file": "plugins"})
    assert config.plugin_dirs == [str(folder / "plugins"), "none", "/abs", "plugins"]
    assert config.rpc_tls.certificate == str(folder / "rpc.pem")
    # Relative to the working directory: files that do not exist there, and files serfd writes.
    assert config.rpc_tls.private_key == "key.pem"
    assert (config.snapshot_path, config.tags_file) == ("rpc.pem", "plugins")


# Several files, directories, options.


def test_later_files_take_precedence_lists_are_appended_and_tables_merged(tmp_path: Path) -> None:
    one = write(
        tmp_path / "1.toml",
        'node_name = "one"\nprotocol = 4\nstart_join = ["a"]\n[tags]\nrole = "web"\ndc = "x"\n'
        '[gossip]\ngossip_nodes = 5\n[plugins.p]\nurl = "u"\n',
    )
    two = write(
        tmp_path / "2.toml",
        'node_name = "two"\nstart_join = ["b"]\n[tags]\nrole = "db"\n'
        "[gossip]\nretransmit_mult = 7\n[plugins.p]\ntries = 3\n[plugins.q]\n",
    )
    assert load([one, two]) == Config(
        node_name="two",
        protocol=4,
        start_join=["a", "b"],
        tags={"role": "db", "dc": "x"},
        gossip=GossipConfig(gossip_nodes=5, retransmit_mult=7),
        plugins={"p": {"url": "u", "tries": 3}, "q": {}},
    )


def test_loading_twice_has_the_same_result(tmp_path: Path) -> None:
    path = write(tmp_path / "1.toml", 'start_join = ["a"]\n[plugins.p]\nto = ["b"]\n')
    flags = {"start_join": ["c"], "tags": {"k": "v"}}
    first = load([path, path], flags=flags)
    assert load([path, path], flags=flags) == first
    assert first.start_join == ["a", "a", "c"]


def test_of_a_directory_all_toml_files_are_read_sorted_by_name(tmp_path: Path) -> None:
    folder = tmp_path / "conf.d"
    folder.mkdir()
    write(folder / "20.toml", 'node_name = "twenty"\nstart_join = ["20"]')
    write(folder / "100.toml", 'node_name = "hundred"\nstart_join = ["100"]')
    write(folder / "notes.txt", "not TOML")
    write(folder / "30.toml~", "not TOML")
    (folder / "40.toml").mkdir()
    after = write(tmp_path / "after.toml", 'start_join = ["after"]')
    config = load([folder, after])
    assert config.node_name == "twenty"
    assert config.start_join == ["100", "20", "after"]


def test_options_take_precedence_over_files(tmp_path: Path) -> None:
    path = write(tmp_path / "f.toml", 'bind = "10.0.0.1"\nstart_join = ["a"]\n[tags]\na = "1"')
    flags = {"bind": "10.0.0.2", "start_join": ["b"], "tags": {"b": "2"}}
    config = load([path], flags=flags)
    assert config == Config(bind="10.0.0.2", start_join=["a", "b"], tags={"a": "1", "b": "2"})


def test_of_several_sources_the_invalid_one_is_named(tmp_path: Path) -> None:
    good = write(tmp_path / "good.toml", "protocol = 4")
    bad = write(tmp_path / "bad.toml", "protocol = 6")
    error = "protocol must be at most 5, not 6"
    assert error_of(good, bad) == f"{bad}:1: {error}"
    assert error_of(good, flags={"protocol": 6}) == f"command line: {error}"


def test_an_invalid_value_that_a_later_one_replaces_is_no_error(tmp_path: Path) -> None:
    bad = write(tmp_path / "bad.toml", "protocol = 6")
    assert load([bad], flags={"protocol": 3}).protocol == 3


def test_sources_that_are_invalid_only_in_combination_are_named_together(tmp_path: Path) -> None:
    one = write(tmp_path / "1.toml", f'encrypt_key = "{KEY}"')
    two = write(tmp_path / "2.toml", 'keyring_file = "keys.json"')
    error = "encrypt_key and keyring_file exclude each other: give one"
    assert error_of(one, two) == f"{one} + {two}: {error}"


# Profiles.


@pytest.mark.parametrize("profile", sorted(PROFILES))
def test_a_profile_provides_the_values_that_are_missing(tmp_path: Path, profile: str) -> None:
    text = f'profile = "{profile}"\n[gossip]\nindirect_checks = 7\n'
    gossip = load([write(tmp_path / "f.toml", text)]).gossip
    held = PROFILES[profile]
    expected = {name: getattr(held, name) for name in held.__struct_fields__}
    assert gossip == GossipConfig(**{**expected, "indirect_checks": 7})


def test_values_in_a_file_take_precedence_over_the_profile_of_an_option(tmp_path: Path) -> None:
    path = write(tmp_path / "f.toml", "[gossip]\ngossip_nodes = 9")
    gossip = load([path], flags={"profile": "wan"}).gossip
    assert (gossip.gossip_nodes, gossip.probe_interval) == (9, 5.0)


@pytest.mark.parametrize("key", ["reconnect_interval", "tombstone_timeout", "hook_timeout"])
def test_most_durations_may_not_have_a_sign(tmp_path: Path, key: str) -> None:
    path = write(tmp_path / "serfd.toml", f'{key} = "-1s"')
    assert error_of(path).startswith(f"{path}:1: {key}: '-1s' is not a duration like ")


# The place of an error.


@pytest.mark.parametrize(
    ("first", "second", "third", "error"),
    [
        ("keys_from_file_only = true", "keyring_file = 'k'", "log_levl = 1", "1: unknown key"),
        ("keys_from_file_only = true", "keyring_file = 'k'", "tags.'' = ''", "1: tags: a tag"),
        ("node_name = 1", "node_name = 'overridden'", "bind = 1", "1: bind must be"),
        ("retry_join = ['a']", "", "retry_join = [1]", "1: retry_join[0] must be"),
        ("tags.a = ''", "", "bind = 1\ntags.b = 1", "2: tags.b must be"),
    ],
)
def test_a_mistake_is_blamed_on_its_own_file(tmp_path, first, second, third, error) -> None:
    paths = [write(tmp_path / f"{n}.toml", it) for n, it in enumerate((first, second, third))]
    assert error_of(*paths).startswith(f"{paths[2]}:{error}")


@pytest.mark.parametrize("end", ["\n", "\r\n"])
def test_an_unclosed_triple_quote_is_reported_where_it_opens(tmp_path: Path, end: str) -> None:
    lines = ['a = """closed\\""""', '# """', 'b = """open"', 'c = "\\"""', "d = 1", ""]
    error = error_of(write(tmp_path / "f.toml", end.join(lines)))
    assert error.endswith("line 3, column 5: the string has no closing quote")


def test_each_table_of_a_list_has_its_own_line() -> None:
    text = "[[a.files]]\n[a.files.env]\n[[a.files]]\nx = 1\n[[a.files]]"
    assert [toml.line_of(text, f"a.files[{index}]") for index in range(3)] == [1, 3, 5]


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("\n" * 50_000 + "x = 1", ":50001: unknown key 'x'"),
        ("k" * 50_000 + " = 1", ": unknown key 'kkk"),
        ("#" + "x=" * toml.SEARCHED_MAX + "\nx = 1", ": unknown key 'x'"),
        ("x = 1." + "1" * toml.NUMBER_SIZE_MAX, ": not valid TOML: a number is larger"),
        (f"hook_timeout = '{'1s' * 6000}'", f":1: hook_timeout: '{'1s' * 10}' is too long"),
    ],
    ids=["lines", "key", "mentions", "number", "duration"],
)
def test_a_huge_file_gets_an_error_with_a_line_if_that_is_cheap(tmp_path, text, error) -> None:
    path = write(tmp_path / "f.toml", text)
    assert error_of(path).startswith(f"{path}{error}")


@pytest.mark.parametrize("later", ['["ls", "new"]', '"ls new"'])
def test_a_later_file_replaces_the_command_of_a_check(tmp_path, later):
    text = "services.web = {{ port = 80, tags = ['{}'], check.command = {} }}"
    first = write(tmp_path / "a.toml", text.format("a", '["rm", "old"]'))
    second = write(tmp_path / "b.toml", text.format("b", later))
    web = load([first, second]).services["web"]
    assert web.check.command in (("ls", "new"), "ls new")
    assert list(web.tags) == ["a", "b"]
