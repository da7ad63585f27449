"""serfd uses a variable, a command or quotes in a value as they are, and so warns of them."""

import pytest

from serfd.config import files, toml
from serfd.config.load import check, convert
from serfd.config.settings import Config
from serfd.daemon.setup import warn_of_settings


@pytest.fixture
def warnings(caplog):
    def warnings(text):
        warn_of_settings(convert(toml.read(text), Config))
        return caplog.messages

    return warnings


@pytest.mark.parametrize(
    "key",
    [
        "rpc_auth",
        "node_name",
        "cluster_label",
        "state_dir",
        "tags.dc",
        "services.a.name",
        "services.a.meta.dc",
        "services.a.check.headers.Host",
        "plugins.runner.secret",
        "plugins.a.labels.dc",
        "plugins.a.db.password",
        "plugins.a.path",
        "plugins.a.ca_file",
    ],
)
def test_the_warning_names_the_setting(warnings, key):
    (warning,) = warnings(f"{key} = '${{VALUE}}'")
    assert warning.startswith(f"{key} looks like a variable, but serfd expands none")


@pytest.mark.parametrize("value", ["$S3SAME", "${S3SAME:-a}", "${env:S3SAME}", "Bearer ${S3SAME}"])
def test_it_does_not_quote_the_value_which_may_be_a_real_secret(warnings, value):
    (warning,) = warnings(f"rpc_auth = '{value}'")
    assert "S3SAME" not in warning


def test_an_item_of_a_list_counts(warnings):
    assert len(warnings("services.a.tags = ['v1', '$STAGE']")) == 1


@pytest.mark.parametrize(
    "text",
    [
        "rpc_auth = 'x7$Kp2${q9'",
        "rpc_auth = '$ecretWord1'",
        "event_handlers = ['${HANDLER}']",
        "plugins.script.handlers = ['${HANDLER}']",
        "plugins.health.checks.auth.command = '${CHECK}'",
        "plugins.runner.jobs.keys.command = ['sh', '-c', '$JOB']",
        "plugins.webhook.body = '${summary}'",
    ],
)
def test_commands_templates_and_other_dollar_signs_get_none(warnings, text):
    assert warnings(text) == []


@pytest.fixture
def warnings_of_variable(tmp_path, caplog):
    def warnings(key, value):
        (tmp_path / "a.toml").write_text(f'from_env.{key} = "VALUE"')
        warn_of_settings(check(files.read([tmp_path], variables={"VALUE": value}.get)))
        return caplog.messages

    return warnings


@pytest.mark.parametrize("name", ["$(hostname)", "$(hostname -s)", "`hostname`", "web-$(hostname)"])
def test_a_command_in_a_name_gets_a_warning(warnings_of_variable, name):
    (warning,) = warnings_of_variable("node_name", name)
    assert warning.startswith("node_name looks like a shell's command")


@pytest.mark.parametrize(
    ("key", "value", "stray"),
    [
        ("tags.role", '"web"', "quotes"),
        ("node_name", "web ", "spaces"),
        ("rpc_auth", "'sesame'", "quotes"),
        ("services.a.tags", '"v1,v2"', "quotes"),
        ("plugins.webhook.secret", " sesame", "spaces"),
        ("plugins.template.service", '"web"', "quotes"),
    ],
)
def test_quotes_and_spaces_around_a_value_get_a_warning(warnings_of_variable, key, value, stray):
    assert warnings_of_variable(key, value) == [
        f"The {stray} around the value of {key} are part of it; remove them"
    ]


@pytest.mark.parametrize(
    ("key", "value"),
    [
        ("node_name", "web1(old)"),
        ("tags.roles", '["web","cache"]'),
        ("tags.note", '"a" or "b"'),
        ("protocol", " 5"),
        ("retry_join", "10.0.0.1 10.0.0.2 "),
        ("retry_join", "exec=seeds $(hostname)"),
        ("event_handlers", '"/my scripts/page.sh"'),
        ("plugins.template.reload", '"/my scripts/reload.sh"'),
    ],
)
def test_a_value_that_works_as_meant_gets_none(warnings_of_variable, key, value):
    assert warnings_of_variable(key, value) == []
