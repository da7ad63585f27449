"""What `serfd` says to somebody who writes a first file or command line."""

import re
from pathlib import Path

import pytest

from serfd.base.errors import ConfigError
from serfd.base.package_files import example_config
from serfd.config.load import load
from serfd.config.settings import ABOVE_TABLES, Config
from serfd.config.unknown_keys import NAMED_MAX, meant
from serfd.daemon.main import HELP, OPTIONS, main


def error_of(path: Path, text: str) -> str:
    path.write_text(text)
    with pytest.raises(ConfigError) as raised:
        load([path])
    return str(raised.value).partition(": ")[2]


def test_all_unknown_keys_of_a_file_are_named_at_once(tmp_path):
    text = """
        node = "a"
        protocol = "wrong, and no reason to end the search"
        xyz = 1
        [gossip]
        probe_intervall = "1s"
        [services.web]
        prot = 80
        checks = [{ htp = "/" }]
        [tags]
        any = "key"
    """
    assert error_of(tmp_path / "my.toml", text) == (
        "unknown key 'node'; did you mean 'node_name'? Unknown key 'xyz'. "
        "Unknown key 'probe_intervall' in [gossip]; did you mean 'probe_interval'? "
        "Unknown key 'prot' in [services.web]; did you mean 'port'? "
        "Unknown key 'htp' in [services.web.checks[0]]; did you mean 'http'?"
    )


def test_so_are_those_of_serfs_json(tmp_path):
    assert error_of(tmp_path / "my.json", '{"node": "a", "join": []}') == (
        "unknown key 'node'; did you mean 'node_name'? "
        "Unknown key 'join'; did you mean 'retry_join'?"
    )


def test_beyond_a_limit_unknown_keys_are_only_counted(tmp_path):
    error = error_of(tmp_path / "my.toml", "".join(f"x{n} = 1\n" for n in range(NAMED_MAX + 5)))
    assert error.endswith(f"Unknown key 'x{NAMED_MAX - 1}'. Further unknown keys: 5")


GUESSES = {
    "node_name": "name hostname node_id NodeName",
    "bind": "listen address bind_addr listen-address host",
    "advertise": "advertise_addr public_ip",
    "rpc_addr": "rpc rpc_address client_addr",
    "retry_join": "join seeds peers seed_nodes members retry-join",
    "log_level": "log debug loglevel",
    "drop_in_dir": "plugin_dir plugins_dir plugin_path dropin_dir",
    "state_dir": "data_dir",
    "encrypt_key": "key encrypt secret_key",
    "snapshot_path": "snapshot",
    "enable_syslog": "syslog",
}


@pytest.mark.parametrize("setting", GUESSES)
def test_what_people_write_leads_to_the_setting_and_is_no_alias(tmp_path, setting):
    for key in GUESSES[setting].split():
        error = error_of(tmp_path / "my.toml", f'{key} = "x"')
        assert error == f"unknown key {key!r}; did you mean {setting!r}?"


@pytest.mark.parametrize("key", ["pid_file", "pidfile", "http_addr", "timeout", "check_interval"])
def test_a_shared_word_is_no_reason_to_suggest_a_key(tmp_path, key):
    assert error_of(tmp_path / "my.toml", f"{key} = 1") == f"unknown key {key!r}"


def test_a_short_key_is_no_misspelling_of_a_long_one():
    assert (meant("url", ["durable"]), meant("ulr", ["url"])) == ("", "url")


def test_each_setting_is_found_despite_a_missing_letter():
    known = Config.__struct_fields__
    typos = {key[:at] + key[at + 1 :]: key for key in known for at in range(len(key))}
    assert [typo for typo, key in typos.items() if meant(typo, known) != key] == ["plugin_dir"]


@pytest.mark.parametrize(
    ("text", "ending"),
    [
        ("port = 1", "did you mean 'bind'? It takes \"HOST:PORT\""),
        ("rpc_port = 1", "did you mean 'rpc_addr'? It takes \"HOST:PORT\""),
        ("bind = 7946", 'It takes "HOST:PORT"'),
        ("log_file = 'a'", "no log file: redirect its output, or use enable_syslog"),
        ("[Agent]", f"Remove the line [Agent]. {ABOVE_TABLES}"),
        ("[node]\nname = 'a'", f"Remove the line [node]. {ABOVE_TABLES}"),
        ("[cluster]", f"Remove the line [cluster]. {ABOVE_TABLES}"),
        ("tags = ['web']", 'as in tags = { role = "web" }'),
        ("retry_join = '10.0.0.1:7946'", 'Write a list, as in ["10.0.0.1:7946"]'),
        ("retry_join = 'a, b'", 'Write a list, as in ["...", "..."]'),
        ("[services.a]\ntags = 'v1'", 'Write a list, as in ["v1"]'),
        ("[services.a]\nchecks = 'x'", "services.a.checks must be a table or a list, not a string"),
        ("[services.a.check]\nurl = 'x'", "did you mean 'http'?"),
        ("[services.a.check]\nscript = 'x'", "did you mean 'command'?"),
        ("[[services]]", "Write a table [services.ID] for each instance"),
    ],
)
def test_a_setting_in_the_wrong_form_gets_the_right_one(tmp_path, text, ending):
    assert error_of(tmp_path / "my.toml", text).endswith(ending)


@pytest.mark.parametrize(
    ("option", "hint"),
    [
        ("-c", ["Did you mean -config?"]),
        ("--port", ["Did you mean -bind?"]),
        ("--name", ["Did you mean -node?"]),
        ("--start_join", ["Did you mean -join?"]),
        ("--log-file", ["serfd writes no log file: redirect its output, or use -syslog."]),
        ("--pid-file", []),
    ],
)
def test_an_unknown_option_gets_the_advice_that_a_key_would(capsys, option, hint):
    assert main([option, "x"]) == 78
    assert capsys.readouterr().err.splitlines()[1:-1] == hint


@pytest.mark.parametrize("key", ["encrypt_key", "rpc_auth"])
@pytest.mark.parametrize(
    "table",
    [
        *("[services]", "[[services]]", "[services.web]", "[[services.web.tags]]", "[plugins]"),
        *("[tags]", "[tags.more]", "[rpc_users]", "[expected_instances]", "[gossip]", "[bind]"),
    ],
)
def test_no_error_shows_a_secret_that_has_landed_in_a_table(tmp_path, table, key):
    assert "sesame" not in error_of(tmp_path / "my.toml", f'{table}\n{key} = "sesame"').lower()


def test_a_key_below_services_is_told_its_place(tmp_path):
    error = error_of(tmp_path / "my.toml", '[services]\nencrypt_key = "sesame"')
    assert error.endswith("Settings belong above the first [table] of the file")


def test_an_rpc_address_that_is_only_a_port_lacks_its_host():
    with pytest.raises(ConfigError, match=r"the host is missing, as in '127\.0\.0\.1:7374'"):
        load([], flags={"rpc_addr": "7374"})


@pytest.mark.parametrize(
    ("argument", "hint"),
    [
        ("my.toml", "Did you mean --config my.toml?\n"),
        ("my serf.json", "Did you mean --config 'my serf.json'?\n"),
        (".", "Did you mean --config-dir .?\n"),
        ("members", ""),
    ],
)
def test_a_file_without_its_option_gets_that_option(capsys, argument, hint):
    assert main([argument]) == 78
    assert capsys.readouterr().err == (
        f"serfd: unexpected argument {argument!r}\n{hint}serfd --help lists the options.\n"
    )


def test_the_help_has_each_option_once_and_the_common_ones_first():
    groups = [re.findall(r"^  -([\w-]+)", part, re.MULTILINE) for part in HELP.split("\n\n")]
    common, *_ = groups = list(filter(None, groups))
    assert {"config", "node", "bind", "rpc-addr", "retry-join"} <= set(common)
    assert max(map(len, groups)) <= 12
    assert [name for group in groups for name in group] == [option.name for option in OPTIONS]


def test_the_example_begins_with_the_keys_of_a_first_file():
    keys = dict.fromkeys(re.findall(r"^#?(\w+) = ", example_config(), re.MULTILINE))
    assert list(keys)[:4] == ["node_name", "bind", "rpc_addr", "retry_join"]


@pytest.mark.parametrize("quote", ["'", '"'])
@pytest.mark.parametrize("command", [r"sed 's/\..*//'", """echo "a" ' b'"""])
@pytest.mark.parametrize("line", ["event_handlers = [%s]", "tags = { a = %s }", "tags.a = %s"])
def test_quotes_in_a_command_get_advice_that_works(tmp_path, line, command, quote):
    path, three = tmp_path / "my.toml", "'" * 3
    assert f"{three}...{three}" in error_of(path, line % f"{quote}{command}{quote}")
    path.write_text(line % f"{three}{command}{three}")
    config = load([path])
    assert [*config.event_handlers, *config.tags.values()] == [command]


def test_a_missing_comma_between_lines_is_not_blamed_on_inner_quotes(tmp_path):
    assert "contains quotes" not in error_of(tmp_path / "my.toml", 'retry_join = ["a"\n"b"]')


def test_the_example_works_with_all_its_lines_uncommented(tmp_path):
    path = tmp_path / "my.toml"
    path.write_text(re.sub(r"(?m)^#(?= *(\w+ = |\[[\w.]+\]$))", "", example_config()))
    config = load([path])
    assert config.tags == {"role": "web", "datacenter": "east"}
    assert (config.bind, config.services["web"].port) == ("127.0.0.1:7946", 8080)
