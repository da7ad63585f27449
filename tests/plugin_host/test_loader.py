"""Loading plugins: their order, what is kept at a reload, what is built."""

import sys
from pathlib import Path

import pytest

from serfd.base.errors import ConfigError
from tests.plugin_host.hosting import EMPTY, WEBHOOK


def test_plugins_come_in_the_order_of_the_configuration(plugins):
    for name in ("c", "a", "b"):
        plugins.write(name, EMPTY)
    assert [p.name for p in plugins.load("c", "a", "b")] == ["c", "a", "b"]
    assert [p.name for p in plugins.load("b", "c")] == ["b", "c"]


def test_a_config_error_in_init_is_reported_with_the_plugin_and_its_table(plugins):
    plugins.write(
        "a",
        """
        from serfd.hooks import ConfigError
        class Plugin:
            def __init__(self, agent): raise ConfigError("no serial port")
        """,
    )
    assert plugins.error(a={}) == "plugin 'a': no serial port"


def test_a_hook_set_on_the_instance_is_checked_by_pluggy(plugins):
    source = "class Plugin:\n    def __init__(self, agent): self.{} = hookimpl(lambda {}: None)"
    plugins.write("a", source.format("member_join", "member"))
    assert "'member'" in plugins.error("a")
    plugins.write("a", source.format("zzz", ""))
    assert "unknown hook 'zzz'" in plugins.error("a")


def test_a_hook_of_a_later_serfd_can_be_marked_optional(plugins):
    plugins.write("a", "@hookimpl(optionalhook=True)\ndef key_changed(self, key): ...")
    assert plugins.load("a")[0].hooks == {}


def test_either_all_plugins_are_built_or_none(agent, plugins):
    plugins.write("good", "class Plugin:\n    def __init__(self, agent): agent.seen.append('made')")
    plugins.write("bad", "@hookimpl\ndef no_such(self): ...")
    before = set(sys.modules)
    plugins.error("good", "bad")
    assert agent.seen == []
    assert set(sys.modules) - before == set()


@pytest.mark.parametrize(
    "table", [{}, {"tls": {"certificate": "web1.crt", "private_key": "web1.key"}}]
)
def test_tls_is_imported_before_a_plugin_starts_and_only_if_it_is_needed(
    plugins, monkeypatch, table
):
    plugins.write(
        "a",
        """
        from serfd.hooks import Struct, TlsFiles
        class Plugin:
            class Settings(Struct):
                tls: TlsFiles | None = None
            def __init__(self, agent, settings): ...
        """,
    )
    monkeypatch.delitem(sys.modules, "serfd.system.net.server_tls", raising=False)
    plugins.load(a=table)
    assert ("serfd.system.net.server_tls" in sys.modules) is bool(table)


def test_new_code_is_another_module_and_the_old_one_is_dropped(plugins):
    plugins.write("a", "TEXT = 'old'\nclass Plugin:\n    def __init__(self, agent): ...\n"
                  "    def text(self): return TEXT")  # fmt: skip
    (old,) = plugins.load("a")
    plugins.write("a", "TEXT = 'new'\nclass Plugin:\n    def __init__(self, agent): ...\n"
                  "    def text(self): return TEXT")  # fmt: skip
    (new,) = plugins.load("a", held=[old])
    assert new is not old
    assert (old.plugin.text(), new.plugin.text()) == ("old", "new")
    assert old.module.__name__ != new.module.__name__
    old.forget()
    assert old.module.__name__ not in sys.modules
    assert sys.modules[new.module.__name__] is new.module


def test_a_failed_load_leaves_the_running_code_as_it_was(plugins):
    plugins.write("a", WEBHOOK)
    (old,) = plugins.load(a={"url": "1"})
    plugins.write("bad", "1 / 0")
    with pytest.raises(ConfigError):
        plugins.load("bad", held=[old], a={"url": "2"})
    assert sys.modules[old.module.__name__] is old.module


@pytest.mark.parametrize(
    ("change", "kept"),
    [
        ("nothing", True),
        ("touched", True),
        ("file", False),
        ("settings", False),
        ("place", False),
        ("limit", False),
        ("handed back only if held", False),
    ],
)
def test_only_what_changed_is_built_again(plugins, change, kept):
    path = plugins.write("a", WEBHOOK)
    (old,) = plugins.load(a={"url": "1"})
    held, table = [old], {"url": "1"}
    match change:
        case "touched":
            path.touch()
        case "file":
            path.write_text(path.read_text() + "\n# changed")
        case "settings":
            table = {"url": "2"}
        case "place":
            path.rename(plugins.bundled / "a.py")
        case "limit":
            table = {"url": "1", "hook_timeout": "5m"}
        case "handed back only if held":
            held = []
        case _:
            assert change == "nothing"
    (new,) = plugins.load(a=table, held=held)
    assert (new is old) is kept


HANDLERS = """
class Plugin:
    class Settings(Struct, frozen=True):
        handlers: tuple[str, ...] = ()
        timeout: Seconds = Seconds(60)
    def __init__(self, agent, settings): self.settings = settings
"""


@pytest.mark.parametrize(
    ("handlers", "tables", "order", "given"),
    [
        (["a"], {}, ["script"], ("a",)),
        (["a"], {"other": {}}, ["script", "other"], ("a",)),
        (["a"], {"other": {}, "script": {"handlers": ["b"]}}, ["other", "script"], ("a", "b")),
        ([], {"script": {"handlers": ["b"]}}, ["script"], ("b",)),
        ([], {"other": {}}, ["other"], None),
    ],
)
def test_event_handlers_are_settings_of_the_script_plugin(plugins, handlers, tables, order, given):
    plugins.write("script", HANDLERS, to=plugins.bundled)
    plugins.write("other", EMPTY)
    loaded = plugins.load(handlers=handlers, **tables)
    assert [p.name for p in loaded] == order
    found = [p.plugin.settings.handlers for p in loaded if p.name == "script"]
    assert found == ([] if given is None else [given])


def test_invalid_handlers_in_the_table_are_an_error_even_beside_event_handlers(plugins):
    plugins.write("script", HANDLERS, to=plugins.bundled)
    with pytest.raises(ConfigError, match=r"key 'handlers' in \[plugins.script\] must be a list"):
        plugins.load(handlers=["a"], script={"handlers": "b"})


def test_a_durable_plugin_needs_a_state_dir(plugins):
    plugins.write("a", "@hookimpl\ndef start(self): ...")
    plugins.state_dir = ""
    with pytest.raises(ConfigError, match=r"'durable' in \[plugins.a\] needs .* set state_dir"):
        plugins.load(a={"durable": True})
    plugins.state_dir = "/var/lib/serfd"
    (loaded,) = plugins.load(a={"durable": True})
    assert loaded.durable
    assert loaded.agent._state_root == Path("/var/lib/serfd")


def test_several_plugins_may_use_one_file(plugins):
    plugins.write(
        "a",
        """
        class Plugin:
            class Settings(Struct):
                level: int = 0
            def __init__(self, agent, settings): self.agent, self.level = agent, settings.level
        """,
    )
    first, second = plugins.load(one={"plugin": "a", "level": 1}, two={"plugin": "a", "level": 2})
    assert [p.plugin.level for p in (first, second)] == [1, 2]
    assert [p.plugin.agent.plugin for p in (first, second)] == ["one", "two"]
    assert type(first.plugin) is type(second.plugin)
    # One of them goes: the other's code stays where pickle and typing look for it.
    kept = plugins.load(held=[first, second], two={"plugin": "a", "level": 2})
    assert kept == [second]
