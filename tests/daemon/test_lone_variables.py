"""A value that is only a variable is used as it is, so serfd warns of it."""

import pytest

from serfd.config import toml
from serfd.config.load import convert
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
