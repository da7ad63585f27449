"""Errors in hooks and settings, found before a plugin is built."""

import pytest

from serfd.base.errors import ConfigError
from serfd.hooks import Seconds
from serfd.plugin_host.api.specs import HOOKS
from tests.plugin_host.hosting import EMPTY, WEBHOOK


def test_settings_are_typed_and_have_defaults(plugins):
    plugins.write("webhook", WEBHOOK)
    (loaded,) = plugins.load(webhook={"url": "http://x", "every": "1m30s"})
    settings = loaded.plugin.settings
    assert (settings.url, settings.retries, settings.every) == ("http://x", 3, 90.0)
    assert isinstance(settings.every, Seconds)


@pytest.mark.parametrize(
    ("table", "text"),
    [
        (
            {"ulr": "x"},
            "plugin 'webhook': unknown key 'ulr' in [plugins.webhook]; did you mean 'url'?",
        ),
        (
            {"url": "x", "zzz": 1},
            "plugin 'webhook': unknown key 'zzz' in [plugins.webhook]; "
            "its keys are url, retries, every, api_token",
        ),
        (
            {"url": "x", "durabel": True},
            "plugin 'webhook': unknown key 'durabel' in [plugins.webhook]; did you mean 'durable'?",
        ),
        (
            {"url": "x", "fail_after": "1s"},
            "plugin 'webhook': unknown key 'fail_after' in [plugins.webhook]. Settings belong "
            "above the first [table] of the file",
        ),
        (
            {"ulr": "x", "zzz": 1},
            "plugin 'webhook': unknown key 'ulr' in [plugins.webhook]; did you mean 'url'? "
            "Unknown key 'zzz' in [plugins.webhook]",
        ),
        ({}, "plugin 'webhook': missing key 'url' in [plugins.webhook]"),
        (
            {"url": 7},
            "plugin 'webhook': key 'url' in [plugins.webhook] must be a string, not the integer 7",
        ),
        (
            {"url": "x", "every": "2 sec"},
            "plugin 'webhook': key 'every' in [plugins.webhook]: '2 sec' is not a duration like "
            "'500ms', '10s', '5m' or '24h'",
        ),
        (
            {"url": "x", "every": 2},
            "plugin 'webhook': key 'every' in [plugins.webhook] must be a duration, such as \"5s\"",
        ),
        (
            {"url": "x", "api_token": 12345},
            "plugin 'webhook': key 'api_token' in [plugins.webhook] must be a string, "
            "not an integer",
        ),
        (
            {"url": {"Authorization": "Bearer 12345"}},
            "plugin 'webhook': key 'url' in [plugins.webhook] must be a string, not a table",
        ),
        (
            {"url": "x", "hook_timeout": 300},
            "key 'hook_timeout' in [plugins.webhook]: must be a duration, such as \"5s\"",
        ),
        (
            {"url": "x", "hook_timeout": "0s"},
            "key 'hook_timeout' in [plugins.webhook]: must be longer than 0",
        ),
    ],
)
def test_errors_in_settings_name_the_plugin_the_key_what_was_found_and_expected(
    plugins, table, text
):
    plugins.write("webhook", WEBHOOK)
    assert plugins.error(webhook=table) == text


@pytest.mark.parametrize(
    ("table", "text"),
    [
        ({"inner": {"lst": [1, "x"]}}, "key 'inner.lst[1]' in [plugins.a] must be an integer, "
         "not the string 'x'"),
        ({"inner": {"zzz": 1}}, "unknown key 'zzz' in [plugins.a.inner]"),
        ({"inner": {"lsst": 1}}, "in [plugins.a.inner]; did you mean 'lst'?"),
        ({"free": {"w": 1, "x": "y"}}, "key 'free.x' in [plugins.a] must be an integer, "
         "not the string 'y'"),
        ({"inner": {"lst": [-1]}}, "must not be negative"),
    ],
)  # fmt: skip
def test_errors_in_nested_settings_name_their_place(plugins, table, text):
    plugins.write(
        "a",
        """
        class Inner(Struct, frozen=True, forbid_unknown_fields=True):
            lst: tuple[int, ...] = ()
            def __post_init__(self):
                if any(n < 0 for n in self.lst): raise ValueError("must not be negative")
        class Plugin:
            class Settings(Struct):
                inner: Inner = Inner()
                free: dict[str, int] = {}
            def __init__(self, agent, settings): ...
        """,
    )
    assert text in plugins.error(a=table)


@pytest.mark.parametrize(
    ("key", "hint"),
    [
        (
            "url",
            ". Add `class Settings(Struct): url: int` to the class Plugin, with Struct from "
            "serfd.hooks; __init__(self, agent, settings) gets the values",
        ),
        ("durabel", "; did you mean 'durable'?"),
        ("bind", ". Settings belong above the first [table] of the file"),
    ],
)
def test_without_settings_the_table_must_be_empty(plugins, key, hint):
    plugins.write("a", EMPTY)
    assert plugins.error(a={key: 1}) == (
        f"plugin 'a': {key!r} is set in [plugins.a], but the plugin has no Settings class{hint}"
    )


@pytest.mark.parametrize("kind", ["Seconds", "Seconds | None", "Annotated[Seconds, Meta()]"])
@pytest.mark.parametrize(
    ("default", "text"),
    [
        ("'90m'", "the default of 'every' is the string '90m', expected Seconds(5400)"),
        ("'soon'", "'soon' is not a duration like '500ms', '10s', '5m' or '24h'"),
        ("Seconds(5)", ""),
        ("5", ""),
    ],
)
def test_a_string_is_not_a_default_for_a_duration(plugins, kind, default, text):
    plugins.write(
        "a",
        f"""
        from typing import Annotated
        class Plugin:
            class Settings(Struct):
                every: {kind} = {default}
            def __init__(self, agent, settings): ...
        """,
    )
    if text:
        assert plugins.error(a={}) == f"plugin 'a': Plugin.Settings is invalid: {text}"
    else:
        assert plugins.load("a")[0].settings.every == 5


@pytest.mark.parametrize("error", ["ConfigError", "ValueError"])
def test_an_error_raised_by_settings_is_reported_with_the_plugins_name(plugins, error):
    plugins.write(
        "a",
        f"""
        from serfd.hooks import ConfigError
        class Plugin:
            class Settings(Struct):
                n: int = 0
                def __post_init__(self): raise {error}("n is odd")
            def __init__(self, agent, settings): ...
        """,
    )
    assert plugins.error(a={}) == "plugin 'a': n is odd"


@pytest.mark.parametrize(
    ("method", "text"),
    [
        ("@hookimpl\ndef member_jion(self): ...",
         "there is no hook 'member_jion'; did you mean 'member_join'?"),
        ("@hookimpl\ndef member_added(self): ...", "no hook 'member_added'; the hooks are"),
        ("@hookimpl\ndef start(self, event): ...", "'event'; serfd passes agent, settings"),
        ("@hookimpl\ndef on_leave(self): ...", "did you mean 'member_leave'?"),
        ("@hookimpl\ndef zzz(self): ...", f"no hook 'zzz'; the hooks are {', '.join(HOOKS)}"),
        ("@hookimpl(specname='member_fail')\ndef zzz(self): ...",
         "there is no hook 'member_fail'; did you mean 'member_failed'?"),
        ("@hookimpl\ndef member_join(self, member): ...",
         "member_join has no argument 'member'; did you mean 'members'?"),
        ("@hookimpl\ndef start(self, agnet): ...",
         "start has no argument 'agnet'; did you mean 'agent'?"),
        ("@hookimpl\ndef start(self, config): ...", "'config'; did you mean 'settings'?"),
        ("@hookimpl\ndef start(self, zzz): ...", "'zzz'; serfd passes agent, settings"),
        ("@hookimpl\ndef start(self, *agent): ...", "'*agent'; serfd passes arguments by name"),
        ("@hookimpl\ndef start(self, settings): ...",
         "start takes settings, but the plugin has no class Settings"),
        ("@hookimpl\ndef member_join(self, members, more=1): ...", "no argument 'more=1'"),
        ("@hookimpl\ndef member_join(self, *args): ...", "no argument '*args'"),
        ("@hookimpl\ndef member_join(members): ...", "member_join lacks its first argument, self"),
        ("@hookimpl\ndef start(): ...", "start lacks its first argument, self"),
        ("@hookimpl(wrapper=True)\ndef start(self): yield", "start is a hook wrapper"),
        ("@hookimpl(hookwrapper=True)\ndef start(self): yield", "start is a hook wrapper"),
        ("@hookimpl\ndef start(self): yield", "start contains yield"),
        ("@hookimpl\nasync def start(self): yield", "start contains yield"),
        ("@hookimpl\nclass start: ...", "start is marked with @hookimpl but is not a function"),
        ("@hookimpl\ndef start(self): ...\n@hookimpl(specname='start')\ndef two(self): ...",
         "two and start both implement 'start'"),
    ],
)  # fmt: skip
def test_a_hook_that_would_not_be_called_as_its_author_expects_is_refused(plugins, method, text):
    path = plugins.write("a", method)
    seen = plugins.error("a")
    assert text in seen
    assert seen.startswith(f"plugin 'a': {path}:" if "class start" not in method else "plugin 'a':")


def test_a_class_without_init_needs_no_arguments(plugins):
    plugins.write("a", "class Plugin:\n    @hookimpl\n    def start(self): ...")
    plugins.write(
        "b",
        "class Plugin:\n    class Settings(Struct):\n        x: int = 0\n"
        "    @hookimpl\n    def start(self): ...",
    )
    a, b = plugins.load("a", "b")
    assert (list(a.hooks), list(b.hooks)) == (["start"], ["start"])
    assert b.settings.x == 0


@pytest.mark.parametrize(
    ("settings", "arguments", "got"),
    [
        (False, "", []),
        (True, "", []),
        (True, "settings", ["Settings"]),
        (True, "*, settings", ["Settings"]),
        (False, "node", ["PluginAgent"]),
        (True, "node, options", ["PluginAgent", "Settings"]),
        (True, "settings, agent", ["Settings", "PluginAgent"]),
        (True, "settings, agent, /", ["Settings", "PluginAgent"]),
        (True, "*, settings, agent", ["Settings", "PluginAgent"]),
        (True, "settings, node", ["Settings", "PluginAgent"]),
        (True, "options, agent", ["Settings", "PluginAgent"]),
        (True, "settings, retries=3", ["Settings", "int"]),
        (True, "agent, retries=3, settings=None", ["PluginAgent", "int", "Settings"]),
        (True, "node=None, options=None", ["PluginAgent", "Settings"]),
        (True, "*both", ["tuple"]),
        (False, "settings=None, agent=None", ["NoneType", "PluginAgent"]),
    ],
)
def test_init_gets_agent_and_settings_by_name_and_otherwise_in_order(
    plugins, settings, arguments, got
):
    plugins.write(
        "a",
        f"""
        class Plugin:
            {"class Settings(Struct): ..." if settings else ""}
            def __init__(self, {arguments}): self.got = list(locals().values())[1:]
        """,
    )
    assert [type(each).__name__ for each in plugins.load("a")[0].plugin.got] == got


@pytest.mark.parametrize("arguments", ["settings", "settings, agent"])
def test_init_does_not_get_the_agent_as_its_settings(plugins, arguments):
    plugins.write("a", f"class Plugin:\n    def __init__(self, {arguments}): ...")
    assert "Add `class Settings(Struct)" in plugins.error("a")


def test_a_method_named_like_a_hook_but_not_marked_causes_a_warning(plugins, caplog):
    plugins.write("a", "def member_join(self, members): ...")
    (loaded,) = plugins.load("a")
    assert loaded.hooks == {}
    assert loaded.warnings == [
        "method member_join has the name of a hook but no @hookimpl; it is never called"
    ]
    assert "plugin a: method member_join has the name of a hook but no @hookimpl" in caplog.text


@pytest.mark.parametrize(
    ("table", "text"),
    [
        ({"plugin": 5}, "key 'plugin' in [plugins.a]: found 5, expected a plugin's name"),
        ({"durable": "yes"}, "key 'durable' in [plugins.a]: found 'yes', expected true, false"),
        ({"plugin": "../a"}, "'../a' is not a plugin's name"),
        ({"plugin": "nope"}, "no plugin 'nope' for [plugins.a]"),
    ],
)
def test_the_keys_of_serfd_itself_are_checked(plugins, table, text):
    with pytest.raises(ConfigError) as caught:
        plugins.load(a=table)
    assert text in str(caught.value)


@pytest.mark.parametrize("key", ["plugin", "durable"])
def test_a_setting_cannot_be_named_like_a_key_of_serfd_itself(plugins, key):
    plugins.write(
        "a",
        f"class Plugin:\n    class Settings(Struct):\n        {key}: int = 0\n"
        "    def __init__(self, agent, settings): ...",
    )
    with pytest.raises(
        ConfigError, match=f"a setting cannot be named '{key}', serfd uses that key itself"
    ):
        plugins.load("a")
