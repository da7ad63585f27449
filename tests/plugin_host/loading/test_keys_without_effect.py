"""A key that can have no effect is refused, because its author relies on it."""

import pytest

from serfd.base.errors import ConfigError
from serfd.config.settings import Config
from serfd.plugin_host.loader import prepare_all

WEBHOOK = {"url": "http://127.0.0.1/", "once_tags": {"role": "server"}}


def job(**keys):
    return {"jobs": {"x": {"command": ["true"], **keys}}}


def check(plugin, table):
    [prepared] = prepare_all(Config(plugins={plugin: table}))
    return prepared.settings


@pytest.mark.parametrize(
    ("plugin", "table", "why"),
    [
        ("runner", job(every="24h", timezone="Europe/Berlin"), "timezone needs cron"),
        ("runner", job(every="24h", catch_up="2h"), "catch_up needs once"),
        ("runner", {"secret": "${SERFD_JOB_SECRET}"}, "secret is the name of a variable"),
        ("runner", {"secret": "$SERFD_JOB_SECRET"}, "secret is the name of a variable"),
        ("webhook", WEBHOOK, "once_tags needs once = true"),
        *(
            ("script", {"once": True, "handlers": [f"user:x,{event}=true"]}, f"apply to {event}")
            for event in ("service-changed", "service-updated", "member-reap")
        ),
    ],
)
def test_it_is_refused(plugin, table, why):
    with pytest.raises(ConfigError, match=why):
        check(plugin, table)


@pytest.mark.parametrize(
    ("plugin", "table"),
    [
        ("runner", job(every="1h", timezone="UTC", catch_up="5m")),
        ("runner", {"secret": "$X7Q2X7Q2X7Q2X7Q2"}),
        ("webhook", WEBHOOK | {"once": False}),
        ("webhook", WEBHOOK | {"once": True}),
        ("script", {"once": True, "handlers": ["member-down=true", "query:a=true", "*=true"]}),
        ("script", {"once": False, "handlers": ["service-changed=true"]}),
    ],
)
def test_a_table_that_means_what_it_says_is_accepted(plugin, table):
    assert check(plugin, table) is not None


@pytest.mark.usefixtures("both_modes")
@pytest.mark.parametrize("hook", ["start", "member_reap", "service_changed"])
def test_once_needs_a_hook_to_which_it_applies(plugins, hook):
    plugins.write("backup", f"@hookimpl\ndef {hook}(self): pass")
    assert "once has no effect" in plugins.error(backup={"once": True})
