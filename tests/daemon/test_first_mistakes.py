"""What `serfd` says to somebody who writes a first file or command line."""

import re
from pathlib import Path

import pytest

from serfd.config.load import load
from serfd.config.unknown_keys import NAMED_MAX
from serfd.daemon.main import HELP, OPTIONS, main
from serfd.errors import ConfigError
from serfd.package_files import example_config


def error_of(path: Path, text: str) -> str:
    path.write_text(text)
    with pytest.raises(ConfigError) as raised:
        load([path])
    return str(raised.value).removeprefix(f"{path}: ")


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


@pytest.mark.parametrize("key", ["join", "seeds"])
def test_other_words_for_the_join_list_lead_to_retry_join(tmp_path, key):
    error = error_of(tmp_path / "my.toml", f"{key} = []")
    assert error == f"unknown key {key!r}; did you mean 'retry_join'?"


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
