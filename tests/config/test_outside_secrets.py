"""A secret from a file is given to each setting in turn, and must appear nowhere.

The settings come from the types: those of serfd, of checks, of plugins' options and of every
bundled plugin. A simulated daemon reloads each configuration, and runs those that it accepts,
beside a handler and a check that print the secret.
"""

import importlib
import logging
import os
import re
import shlex
import socket
from pathlib import Path

import pytest
from msgspec import inspect
from msgspec.structs import replace
from twisted.internet.defer import Deferred

from serfd.base.errors import ConfigError
from serfd.base.package_files import bundled_plugins
from serfd.config import files, outside_secrets, redaction
from serfd.config.load import check
from serfd.config.services import ServiceCheck, ServiceSettings
from serfd.config.settings import Config
from serfd.config.toml import key_text, value_text
from serfd.daemon.advice.missing_programs import missing_programs
from serfd.daemon.effective_config import render
from serfd.daemon.lone_variables import lone_variables
from serfd.features.services.check_output import output_of
from serfd.features.services.feature import ServicesFeature
from serfd.plugin_host.loading.options import PluginOptions
from serfd.system.logs.formats import line_of
from serfd.testing.cluster import SerfCluster

pytestmark = pytest.mark.slow

SECRETS = {
    "a token": "Zq7sesame4Xw",
    "a long one": "Zq7sesame4Xw/" * 200,
    "words": "Zq7sesame4Xw Zq7sesame5Xw",
    "quotes and lines": "Zq7sesame4Xw'Zq7sesame5Xw\"\nZq7sesame6Xw\\,Zq7sesame7Xw",
    "a login": "Zq7sesame4Xw:Zq7sesame5Xw=$Zq7sesame6Xw",
    "a URL": "https://Zq7sesame4Xw@127.0.0.1/Zq7sesame5Xw?Zq7sesame6Xw",
    "a number": "73519046287351904",
    "a key": "Zq7sesame4XwZq7sesameQ==",
}
TRACE = re.compile("sesame|3519046", re.IGNORECASE)

PLUGINS = sorted(path.stem for path in Path(bundled_plugins()).glob("[a-z]*"))
NEEDED = {
    "containers": {"socket": "{folder}/engine.sock"},
    "health": {"checks": {"a": {"ttl": "1h"}}},
    "hosts": {"target": "{folder}/hosts"},
    "owner": {"things": {"a": {"gained": "true"}}},
    "prometheus_sd": {"target": "{folder}/targets.json", "port": 80},
    "runner": {"secret": "a secret of the file itself", "jobs": {"a": {"command": ["true"]}}},
    "template": {"target": "{folder}/target", "template": "{folder}/template"},
    "vip": {"addresses": {"a": {"interface": "lo"}}},
    "webhook": {"url": "http://127.0.0.1/", "events": ["user"]},
}
"""The settings without which a plugin would not get to check the others."""
CHECK_KINDS = {
    "http": "http://127.0.0.1/", "tcp": "127.0.0.1:1", "grpc": "127.0.0.1:1", "command": "true",
    "ttl": "1h", "dns": "a.example", "systemd": "a.service",
}  # fmt: skip
KIND_OF_KEY = {"server": "dns", "grace": "ttl", "tls": "tcp"}
"""The kind of check that a key is for, unless that is `http`."""
ADDRESS = "192.0.2.1/24"
"""The name of a table of the plugin `vip`."""

PUBLIC = re.compile(
    r"""node_name | cluster_label | discover | zone | interface | rpc_socket_group | role | tags\.a
    | bind | advertise | \w+_addr | \w+_join | \w+_dirs? | snapshot_path
    | services\.a\.(name | address | tags | meta\.a | checks?(\.a)?\.(id | name | notes))
    | plugins\.owner\.things\.a\.(requires | follows)""",
    re.VERBOSE,
)
"""The names, notes, tags, addresses and folders. Only the check of their form hides them."""
COUNTS = re.compile(r"retry_max_attempts|.*_mult(iplier)?|.*_nodes|expected_instances.a|.*quorum")
"""The numbers that serfd itself works with, and that have no upper limit."""
COMMANDS = ("event_handlers", "handlers", "command", "check", "reload", "gained", "lost", "rank")
"""Their first word is the name of a program, so the secret becomes an argument."""
PROGRAM = '#!/bin/sh\necho "cannot use $*" >&2\nexit 2\n'
TELLTALE = '#!/bin/sh\nwhile read -r line; do echo "told $line" >&2; done < secret\nexit 2\n'
"""Prints the secret, as a script with `set -x` does."""


def places(kind, keys=()):
    """Yield the keys that lead to each setting of a type, and to each table."""
    if keys:
        yield keys
    match kind:
        case inspect.Metadata():
            yield from places(kind.type, keys)
        case inspect.UnionType():
            for member in kind.types:
                yield from places(member, keys)
        case inspect.StructType():
            for field in kind.fields:
                yield from places(field.type, (*keys, field.encode_name))
        case inspect.DictType():
            yield from places(kind.value_type, (*keys, "a"))


def all_places():
    found = [keys for keys in places(inspect.type_info(Config)) if keys[0] != "plugins"]
    for name in PLUGINS:
        settings = importlib.import_module(f"plugins.{name}").Plugin.Settings
        found += places(inspect.type_info(settings), ("plugins", name))
    found += [("plugins", "script", option) for option in PluginOptions._fields]
    return list(dict.fromkeys(found))


def needed_beside(keys):
    """Return the settings that make a configuration valid, apart from the one at `keys`."""
    table = {}
    if keys[0] == "plugins":
        table = {"plugins": {keys[1]: dict(NEEDED.get(keys[1], {}))}}
    for depth in range(3, len(keys)):
        if keys[depth - 1] == "check" or keys[depth - 2] == "checks":
            key = keys[depth]
            kind = key if key in CHECK_KINDS else KIND_OF_KEY.get(key, "http")
            return nested(keys[:depth], {kind: CHECK_KINDS[kind]})
    return table


def nested(keys, value):
    for key in reversed(keys):
        value = {key: value}
    return value


def write_configuration(folder, keys):
    """Write a file whose second line takes the setting at `keys` from the file `secret`."""
    first_line = "".join(
        f"{key} = {value_text(value)}" for key, value in needed_beside(keys).items()
    ).replace("{folder}", str(folder))
    text = f'{first_line}\nfrom_file.{".".join(map(key_text, keys))} = "secret"\n'
    if keys[:2] == ("plugins", "vip"):
        text = re.sub(r"(addresses(\.| = \{))a\b", rf'\1"{ADDRESS}"', text)
    (folder / "template").write_text("{{ members | length }}")
    (folder / "a.toml").write_text(text)
    return folder / "a.toml"


def prepare_reload(daemon, config):
    """Return the daemon's change to a configuration. Raises ConfigError."""
    results = []
    Deferred.fromCoroutine(daemon.prepare_reload(config)).addBoth(results.append)
    daemon.machine.cluster.pass_time(0)
    [result] = results
    if hasattr(result, "raiseException"):
        result.raiseException()
    return result


def all_that_is_shown(file, keys, idle_daemon, caplog):
    """Return the log and the listings of a daemon that reloads a file. Raises ConfigError."""
    state = {"state_dir": str(file.parent / "state")} if keys[0] == "plugins" else {}
    tables = files.read([file], flags=state)
    config = check(tables)
    if PUBLIC.fullmatch(".".join(keys)) or COUNTS.fullmatch(".".join(keys)):
        return ""
    idle_daemon._files = [str(file)]
    prepare_reload(idle_daemon, config)
    shown = [render(config, tables.single), *lone_variables(config)]
    shown += missing_programs(config, is_daemon=True)
    config = replace(
        config,
        event_handlers=[*config.event_handlers, "user=telltale"],
        services={
            **config.services,
            "told": ServiceSettings(check=ServiceCheck(command="telltale")),
        },
    )
    with SerfCluster(1) as cluster, cluster.errors_allowed():
        daemon = cluster._hosts["n1"].daemon
        change = prepare_reload(daemon, config)
        if keys[:2] != ("plugins", "vip"):  # it would change this machine's addresses
            Deferred.fromCoroutine(change())
            cluster.run(1)
            daemon.agent.user_event("deploy", b"")
            cluster.run(15)
        agent = daemon.agent
        shown += map(repr, (agent.problems(), agent.stats(), agent.plugins(), cluster.member("n1")))
        shown += map(repr, ServicesFeature.of(agent).registry.checks())
        shown.append(output_of(ServicesFeature.of(agent).registry, "told", agent.tags))
        for deliveries in agent.plugin_host.deliveries_commands(""):
            shown += map(repr, deliveries.rows(is_brief=False))
            shown += map(repr, deliveries.unfinished(with_output=True))
        cluster.stop()
    return "\n".join([*shown, *map(line_of, caplog.records)])


@pytest.fixture(scope="module")
def idle_daemon():
    """Checks configurations and applies none, which saves a cluster for each that is refused."""
    # It sees the failures in the other clusters too, since the log belongs to the process.
    with SerfCluster(1) as cluster, cluster.errors_allowed():
        yield cluster._hosts["n1"].daemon
        cluster.stop()


@pytest.fixture(autouse=True)
def confined(monkeypatch, tmp_path, caplog):
    """Lets a secret name no real host or program, and logs everything."""

    def unknown_host(*arguments, **options):
        raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")

    monkeypatch.setattr(socket, "getaddrinfo", unknown_host)
    monkeypatch.setattr(redaction, "_secrets", {})
    monkeypatch.setattr(outside_secrets, "_longest_first", [])
    monkeypatch.setattr(outside_secrets, "_whole_longest_first", [])
    monkeypatch.setenv("PATH", os.fspath(tmp_path))
    monkeypatch.chdir(tmp_path)
    for name, script in {"program": PROGRAM, "telltale": TELLTALE}.items():
        (tmp_path / name).write_text(script)
        (tmp_path / name).chmod(0o755)
    caplog.set_level(logging.DEBUG, "serfd")


@pytest.mark.parametrize("keys", all_places(), ids=".".join)
def test_a_secret_appears_nowhere_and_an_error_names_its_line(keys, idle_daemon, tmp_path, caplog):
    file = write_configuration(tmp_path, keys)
    faults = []
    for form, secret in SECRETS.items():
        value = f"program {shlex.quote(secret)}" if keys[-1] in COMMANDS else secret
        (tmp_path / "secret").write_text(f"{value}\n")
        caplog.clear()
        redaction._secrets.clear()
        try:
            shown = all_that_is_shown(file, keys, idle_daemon, caplog)
        except ConfigError as error:
            shown = str(error)
            if "a.toml:2" not in shown:
                faults.append(f"{form}: no line: {shown}")
        faults += [f"{form}: {line[:300]}" for line in shown.splitlines() if TRACE.search(line)][:2]
    assert not faults, "\n".join(faults)


def test_the_handler_and_the_check_that_print_the_secret_are_heard(idle_daemon, tmp_path, caplog):
    file = write_configuration(tmp_path, ("rpc_auth",))
    (tmp_path / "secret").write_text(f"{SECRETS['a token']}\n")
    shown = all_that_is_shown(file, ("rpc_auth",), idle_daemon, caplog)
    assert "'telltale': told <hidden>" in shown
    assert re.search("output='[^']*told <hidden>", shown)
    assert re.search("DeliveryRow.*told <hidden>", shown)
