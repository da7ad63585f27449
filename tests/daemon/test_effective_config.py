"""serfd --print-config."""

import tomllib
from pathlib import Path
from typing import get_args, get_origin

import pytest
from msgspec import Struct, structs

from serfd.base.package_files import bundled_plugins
from serfd.config.load import load
from serfd.daemon.main import main
from serfd.plugin_host.loading.finding import Places

NO_COMMANDS = {
    *("aliases", "allow", "allow_recursion", "events", "exclude", "hosts", "listen", "origins"),
    *("prefer", "recursors", "requires", "service", "witnesses"),
}
"""The bundled plugins' settings that take a list of strings, but run no program."""


@pytest.fixture
def printed(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("STATE_DIRECTORY", raising=False)

    def printed(text, *options):
        (tmp_path / "a.toml").write_text(text)
        assert main(["--config", "a.toml", *options, "--print-config"]) == 0
        return capsys.readouterr().out

    return printed


def test_the_output_is_the_same_configuration(printed, tmp_path):
    text = r"""
        profile = "local"
        retry_interval = "1m40s"
        tags = { "a.b" = "\"\\\n\u007f😀 # c" }
        services.web.port = 80
        plugins.a = {}
        services.a = {}
        services.b = { tags = ["c"], check.ttl = "1m", checks = [{ tcp = "d:1", timeout = "1s" }] }
        plugins.b.c = { d = [{ e = 1e100 }], f = 2026-01-02T03:04:05Z, g = {} }
    """
    (tmp_path / "b.toml").write_text(printed(text))
    assert load(["b.toml"]) == load(["a.toml"])


def test_the_output_keeps_each_default_that_is_decided_at_the_start(printed, tmp_path):
    output = printed("")
    automatic = {key for key, value in tomllib.loads(output).items() if value == "auto"}
    assert automatic >= {"cidrs_allowed", "rpc_anonymous", "replay_on_join", "snapshot_path"}
    (tmp_path / "b.toml").write_text(output)
    assert load(["b.toml"]) == load(["a.toml"])


def test_each_line_names_its_source(printed, monkeypatch):
    monkeypatch.setenv("STATE_DIRECTORY", "/a:/b")
    text = "node_name = 'a'\nstart_join = ['a']\ntags.a = '1'\ngossip.gossip_nodes = 7"
    lines = printed(text, "-node=b", "-join=b", "-tag=b=2", "-profile=wan").splitlines()
    assert set(lines) >= {
        'node_name = "b"  # --node',
        'start_join = ["a", "b"]  # a.toml, --join',
        'a = "1"  # a.toml',
        'b = "2"  # --tag',
        "gossip_nodes = 7  # a.toml",
        'probe_interval = "5s"  # profile wan',
        'state_dir = "/a"  # $STATE_DIRECTORY',
        "protocol = 5  # default",
    }


def test_secrets_are_hidden(printed):
    output = printed("""
        encrypt_key = "s3cr3tAAAAAAAAAAAAAAAA=="
        rpc_auth = "s3cr3t"
        keyring_file = ""
        retry_join = ["exec=seeds --token s3cr3t"]
        [plugins.a]
        url = "https://me:s3cr3t@example.org/s3cr3t?s3cr3t"
        headers.X = "s3cr3t"
        b = [{ c.password = "s3cr3t", command = ["d", "--password", "s3cr3t"] }]
    """)
    assert "s3cr3t" not in output
    assert tomllib.loads(output)["plugins"]["a"]["url"] == "https://<hidden>@example.org/<hidden>"


def test_the_secrets_of_checks_are_hidden(printed):
    check = '{ http = "http://me:sesame@db/?sesame", headers.X = "sesame", body = "sesame" }'
    assert "sesame" not in printed(f"services.a.check = {check}\nservices.b.checks = [{check}]")


@pytest.mark.parametrize(
    "text",
    [
        'services.a.check.command = "redis-cli -a sesame ping"',
        'plugins.health.checks.a.command = ["mysqladmin", "-psesame", "ping"]',
        'plugins.owner.things.a = { gained = "MYSQL_PWD=sesame up", lost = ["down", "sesame"] }',
        'plugins.template = { check = "try sesame", reload = "curl example.org/sesame" }',
        'plugins.runner = { secret = "sesame", jobs.a.command = ["sh", "-c", "a sesame"] }',
        'plugins.script.handlers = ["user:a=notify sesame"]',
        'plugins.http.tokens.a.sha256 = "sesame"',
        'plugins.webhook.url = "https://me:sesame/1@example.org"',
        'plugins.webhook.url = "https://example.org?a@sesame"',
        'plugins.webhook.url = "https://example.org#sesame"',
        'plugins.template.verify = ["http://me:sesame@example.org/a"]',
        'plugins.template.verify = ["http://me:sesame@example.org/a", "b"]',
        'plugins.template.verify = "http://me:sesame@example.org/a b"',
        'plugins.a.env.A = "sesame"',
        'event_handlers = ["notify sesame"]',
        'retry_join = ["exec=doctl -t sesame compute"]',
    ],
)
def test_secrets_without_a_telling_name_are_hidden(printed, text):
    assert "sesame" not in printed(text)


def test_the_paths_of_secret_files_are_shown(printed):
    assert '"/etc/a/api.txt"' in printed('plugins.a.token_file = "/etc/a/api.txt"')


def lists_of_strings(kind, key=""):
    """Yield the name of each setting in `kind`, at any depth, that takes a list of strings."""
    if isinstance(kind, type) and issubclass(kind, Struct):
        for field in structs.fields(kind):
            yield from lists_of_strings(field.type, field.encode_name)
    elif get_args(kind) in ((str, ...), (str,)) and get_origin(kind) is not None:
        yield key
    else:
        for each in get_args(kind):
            yield from lists_of_strings(each, key)


@pytest.mark.slow
def test_the_arguments_of_every_command_of_the_bundled_plugins_are_hidden(printed):
    """A new setting that takes a list belongs in `effective_config._COMMANDS` or `NO_COMMANDS`."""
    folder = Path(bundled_plugins())
    names = [path.stem for path in folder.glob("[a-z]*.py")]
    names += [path.parent.name for path in folder.glob("*/__init__.py")]
    plugins = [Places([], folder).find(name, name).load()[0] for name in names]
    keys = {key for plugin in plugins for key in lists_of_strings(plugin.Settings)}
    assert keys > NO_COMMANDS
    text = "".join(f"plugins.a.{key} = ['run sesame']\n" for key in keys)
    shown = tomllib.loads(printed(text))["plugins"]["a"]
    assert {key for key in keys if "sesame" in str(shown[key])} == NO_COMMANDS


@pytest.mark.parametrize(
    "key",
    [
        "services.web.check.command",
        "plugins.runner.jobs.a.command",
        "plugins.health.checks.a.command",
        *(f"plugins.owner.things.a.{key}" for key in ("gained", "lost", "check", "rank")),
        "plugins.vip.addresses.a.close_connections",
        *(f"plugins.hosts.{key}" for key in ("check", "reload", "verify")),
    ],
)
def test_only_the_later_command_and_its_file_are_shown(printed, tmp_path, key):
    (tmp_path / "b.toml").write_text(f"{key} = ['ls']")
    text = printed(f"services.web.port = 80\n{key} = ['rm', 'old']", "--config", "b.toml")
    assert f'\n{key.rpartition(".")[2]} = ["ls"]  # b.toml\n' in text


def test_what_the_import_of_a_plugin_prints_is_no_part_of_the_output(printed, tmp_path):
    source = "from serfd.hooks import hookimpl\nprint('hi')\n@hookimpl\ndef start(): pass\n"
    (tmp_path / "loud.py").write_text(source)
    (tmp_path / "b.toml").write_text("plugins.loud.to = ['b']")
    text = printed("plugin_dirs = ['.']\nplugins.loud.to = ['a']", "--config", "b.toml")
    assert tomllib.loads(text)["plugins"] == {"loud": {"to": ["a", "b"]}}
