"""Plugins that are modules: hooks are functions, which get the agent and the settings."""

import sys
from collections.abc import Callable
from pathlib import Path

import pytest
from twisted.internet.task import Clock

from serfd.events import MemberEventKind
from serfd.hooks import Agent, Query, Struct, hookimpl
from serfd.plugin_host.host import PluginHost
from serfd.testing import SerfCluster
from tests.plugin_host.conftest import Install, ObservedAgent, Plugins
from tests.plugin_host.hosting import awaited, start, stats, turns

pytestmark = pytest.mark.usefixtures("both_modes")

NOTES = """
class Settings(Struct, frozen=True):
    level: int = 1

def note(agent, *what):
    agent._agent.seen.append((agent.plugin, *what))

@hookimpl
def start(agent, settings): note(agent, "start", settings.level)

@hookimpl
def stop(agent, settings): note(agent, "stop", settings.level)

@hookimpl
def user_event(event, settings, agent): note(agent, event.name, settings.level)
"""

TAKES_SETTINGS = (
    NOTES
    + """
@hookimpl
def reload(settings, agent):
    note(agent, "reload", settings.level)
    if settings.level < 0: raise ValueError("too low")
"""
)

Clusters = Callable[..., SerfCluster]


def test_a_few_lines_are_a_plugin(
    agent: ObservedAgent, clock: Clock, host: PluginHost, plugins: Plugins, caplog
) -> None:
    caplog.set_level("INFO")
    plugins.write_module(
        "greeter",
        """
        @hookimpl
        def member_join(members, agent):
            for member in members:
                agent.logger.info("%s greets %s", agent.name, member.name)
        """,
    )
    start(host, plugins, "greeter")
    agent.happen("n2", "n3")
    turns(clock)
    assert caplog.messages[-2:] == ["n1 greets n2", "n1 greets n3"]
    assert caplog.records[-1].name == "serfd.plugins.greeter"


@pytest.mark.parametrize(
    "hook",
    [
        "def query(query, agent, settings): return f'{query.name} {agent.name} {settings.x}'",
        "def query(settings, *, agent, query): return f'{query.name} {agent.name} {settings.x}'",
        "async def query(query, agent, settings):\n"
        "    await succeed(None)\n    return f'{query.name} {agent.name} {settings.x}'",
        "def query(query, agent, settings):\n"
        "    return succeed(f'{query.name} {agent.name} {settings.x}'.encode())",
    ],
)
def test_a_hook_takes_its_arguments_in_any_order_and_may_be_a_coroutine(
    hook: str, agent: ObservedAgent, clock: Clock, host: PluginHost, plugins: Plugins
) -> None:
    plugins.write_module("a", f"class Settings(Struct):\n    x: int\n@hookimpl\n{hook}")
    start(host, plugins, a={"x": 5})
    query = agent.query_happens("load")
    turns(clock)
    assert agent.responses == [(query, b"load n1 5")]


def test_the_hooks_of_a_class_get_the_agent_and_the_settings_too(
    agent: ObservedAgent, clock: Clock, host: PluginHost, plugins: Plugins
) -> None:
    plugins.write(
        "a",
        """
        class Plugin:
            class Settings(Struct): x: int
            @hookimpl
            def member_join(self, members, agent, settings):
                agent._agent.seen.append((members[0].name, agent.plugin, settings.x))
        """,
    )
    start(host, plugins, a={"x": 5})
    agent.happen("n2")
    turns(clock)
    assert agent.seen == [("n2", "a", 5)]


def test_two_tables_of_one_module_have_their_own_settings_agent_and_numbers(
    agent: ObservedAgent, clock: Clock, host: PluginHost, plugins: Plugins
) -> None:
    plugins.write_module("notes", NOTES)
    start(
        host, plugins,
        one={"plugin": "notes", "level": 1}, two={"plugin": "notes", "level": 2}, notes={},
    )  # fmt: skip
    agent.user_event_happens("e")
    turns(clock)
    assert agent.seen == [
        ("one", "start", 1), ("two", "start", 2), ("notes", "start", 1),
        ("one", "e", 1), ("two", "e", 2), ("notes", "e", 1),
    ]  # fmt: skip
    assert [(each.name, each.calls) for each in host.stats()] == [
        ("one", 2),
        ("two", 2),
        ("notes", 2),
    ]


@pytest.mark.parametrize("both_modes", [False], indirect=True)
def test_a_reload_of_one_table_leaves_the_others_of_its_module_alone(
    agent: ObservedAgent, clock: Clock, host: PluginHost, plugins: Plugins
) -> None:
    plugins.write_module("notes", NOTES)
    one = {"plugin": "notes", "level": 1}
    first, _ = start(host, plugins, one=one, two={"plugin": "notes", "level": 2})
    agent.seen.clear()
    loaded = plugins.load(held=host.kept(), one=one, two={"plugin": "notes", "level": 3})
    assert awaited(host, host.reload(loaded)) == [None]
    assert agent.seen == [("two", "stop", 2), ("two", "start", 3)]
    assert (loaded[0] is first[0], loaded[1] is first[1]) == (True, False)
    # `two` is gone: the module stays for `one`.
    assert awaited(host, host.reload(plugins.load(held=host.kept(), one=one))) == [None]
    module = loaded[0].module
    assert module is not None
    assert sys.modules[module.__name__] is module


def test_a_module_with_the_hook_reload_takes_new_settings(
    agent: ObservedAgent, clock: Clock, host: PluginHost, plugins: Plugins
) -> None:
    plugins.write_module("notes", TAKES_SETTINGS)
    start(host, plugins, one={"plugin": "notes", "level": 1}, two={"plugin": "notes", "level": 1})
    agent.seen.clear()

    def reload(level: int) -> None:
        loaded = plugins.load(
            held=host.kept(),
            one={"plugin": "notes", "level": level},
            two={"plugin": "notes", "level": 1},
        )
        reloaded = awaited(host, host.reload(loaded))
        turns(clock)
        assert reloaded == [None]

    reload(2)
    agent.user_event_happens("e")
    turns(clock)
    assert agent.seen == [("one", "reload", 2), ("one", "e", 2), ("two", "e", 1)]
    agent.seen.clear()
    reload(-1)
    assert stats(host, "one").state == "failing"
    reload(-1)
    assert stats(host, "one").state == "running"
    assert agent.seen == [("one", "reload", -1), ("one", "stop", -1), ("one", "start", -1)]


def test_a_hook_gets_the_old_settings_until_the_event_under_way_has_ended(
    agent: ObservedAgent, clock: Clock, host: PluginHost, plugins: Plugins
) -> None:
    plugins.write_module(
        "a",
        """
        class Settings(Struct): level: int
        @hookimpl
        async def user_event(event, agent, settings):
            await agent._agent.gate(event.name)
            agent._agent.seen.append((event.name, settings.level))
        @hookimpl
        def query(settings): return str(settings.level)
        @hookimpl
        def reload(): pass
        """,
    )
    start(host, plugins, a={"level": 1})
    for name in ("e1", "e2"):
        agent.user_event_happens(name)
    turns(clock)
    reloaded = awaited(host, host.reload(plugins.load(held=host.kept(), a={"level": 2})))
    agent.query_happens()
    turns(clock)
    agent.gate("e1").callback(None)
    agent.gate("e2").callback(None)
    turns(clock)
    agent.query_happens()
    turns(clock)
    assert reloaded == [None]
    assert agent.seen == [("e1", 1), ("e2", 2)]
    assert [payload for _, payload in agent.responses] == [b"1", b"2"]


@pytest.mark.parametrize("both_modes", [False], indirect=True)
def test_new_code_replaces_the_module(
    agent: ObservedAgent, clock: Clock, host: PluginHost, plugins: Plugins
) -> None:
    plugins.write_module("notes", NOTES)
    (old,), _ = start(host, plugins, "notes")
    plugins.write_module("notes", NOTES.replace('"start"', '"new start"'))
    (new,) = plugins.load("notes", held=host.kept())
    assert awaited(host, host.reload([new])) == [None]
    assert agent.seen == [("notes", "start", 1), ("notes", "stop", 1), ("notes", "new start", 1)]
    assert old.module is not None
    assert new.module is not None
    assert old.module.__name__ not in sys.modules
    assert sys.modules[new.module.__name__] is new.module


def test_timers_of_a_module_get_arguments_and_end_with_the_plugin(
    agent: ObservedAgent, clock: Clock, host: PluginHost, plugins: Plugins, caplog
) -> None:
    plugins.write_module(
        "beat",
        """
        @hookimpl
        def start(agent):
            agent.every(10, beat, agent, 1, word="every")
            agent.later(5, beat, agent, 2)

        async def beat(agent, number, *, word="later"):
            agent._agent.seen.append((number, word))
            if number == 2: raise ValueError("no such luck")
        """,
    )
    start(host, plugins, "beat")
    clock.pump([1.0] * 21)
    assert agent.seen == [(2, "later"), (1, "every"), (1, "every")]
    assert stats(host, "beat").errors == 1
    assert "plugin beat: beat() failed" in caplog.text
    assert awaited(host, host.stop()) == [None]
    assert clock.getDelayedCalls() == []


@pytest.mark.parametrize(
    ("source", "error"),
    [
        ("import os", "{path}: no hooks found; mark them with @hookimpl"),
        ("def member_join(members): ...", "{path}: no hooks found; the function member_join has "
         "the name of a hook but no @hookimpl"),
        ("def on_join(members): ...", "{path}: no hooks found; rename on_join to member_join, and "
         "mark it with @hookimpl"),
        ("@hookimpl\ndef member_jion(members): ...",
         "plugin 'a': {path}:5: there is no hook 'member_jion'; did you mean 'member_join'?"),
        ("@hookimpl\ndef member_join(self, members): ...",
         "plugin 'a': {path}:5: member_join has no argument 'self'; "
         "only the methods of a class take self"),
        ("@hookimpl\ndef member_join(member): ...",
         "plugin 'a': {path}:5: member_join has no argument 'member'; did you mean 'members'?"),
        ("@hookimpl\ndef start(agent, settings): ...",
         "plugin 'a': {path}:5: start takes settings, but the plugin has no class Settings"),
        ("@hookimpl\ndef start(): yield",
         "plugin 'a': {path}:5: start contains yield, use async def and await"),
        ("@hookimpl\nasync def start(): yield",
         "plugin 'a': {path}:5: start contains yield, use async def and await"),
        ("@hookimpl(wrapper=True)\ndef start(): yield",
         "plugin 'a': {path}:5: start is a hook wrapper, which serfd does not call"),
        ("@hookimpl\nclass start: ...", "start is marked with @hookimpl but is not a function"),
        ("@hookimpl\ndef start(): ...\n@hookimpl(specname='start')\ndef two(): ...",
         "plugin 'a': {path}:7: two and start both implement 'start'"),
        ("Settings = dict\n@hookimpl\ndef start(): ...",
         "plugin 'a': Settings is <class 'dict'>, expected a subclass of serfd.hooks.Struct"),
        ("class Settings(Struct):\n    x: Seconds = '5s'\n@hookimpl\ndef start(): ...",
         "plugin 'a': Settings is invalid: the default of 'x' is the string '5s', expected "
         "Seconds(5)"),
    ],
)  # fmt: skip
def test_an_error_in_a_module_is_named_with_its_place(
    source: str, error: str, plugins: Plugins
) -> None:
    path = plugins.write_module("a", source)
    assert error.format(path=path) in plugins.error("a")


@pytest.mark.parametrize(
    ("table", "error"),
    [
        ({"levle": 1}, "plugin 'notes': unknown key 'levle' in [plugins.notes]; did you mean "
         "'level'?"),
        ({"level": "x"}, "plugin 'notes': key 'level' in [plugins.notes] must be an integer, "
         "not the string 'x'"),
    ],
)  # fmt: skip
def test_the_settings_of_a_module_are_checked(
    table: dict[str, object], error: str, plugins: Plugins
) -> None:
    plugins.write_module("notes", NOTES)
    assert plugins.error(notes=table) == error


def test_a_module_without_settings_takes_none(plugins: Plugins) -> None:
    plugins.write_module("a", "@hookimpl\ndef start(): ...")
    assert plugins.error(a={"x": 1}) == (
        "plugin 'a': 'x' is set in [plugins.a], but the plugin has no Settings class. Add `class "
        "Settings(Struct): x: int` to its file, with Struct from serfd.hooks; a hook's argument "
        "`settings` gets the values"
    )


def test_functions_that_are_never_called_cause_a_warning(plugins: Plugins) -> None:
    plugins.write_module("a", "def stop(): ...\n@hookimpl\ndef start(): ...")
    plugins.write("b", "@hookimpl\ndef stop(): ...\nclass Plugin: ...")
    a, b = plugins.load("a", "b")
    assert a.warnings == [
        "function stop has the name of a hook but no @hookimpl; it is never called"
    ]
    assert b.warnings == ["function stop is outside of the class Plugin; it is never called"]


def test_names_that_a_module_imports_cause_no_warning(plugins: Plugins) -> None:
    (plugins.own / "a.py").write_text(
        "from importlib import reload\nfrom serfd.hooks import hookimpl\n"
        "@hookimpl\ndef start(): ...\n"
    )
    assert plugins.load("a")[0].warnings == []


def test_an_entry_point_may_name_a_module_with_hooks(
    agent: ObservedAgent, host: PluginHost, plugins: Plugins, install: Install
) -> None:
    install("a", "ep_notes", "from serfd.hooks import Struct, hookimpl\n" + NOTES)
    start(host, plugins, a={"level": 3}, two={"plugin": "a", "level": 4})
    assert agent.seen == [("a", "start", 3), ("two", "start", 4)]
    loaded = plugins.load(held=host.kept(), a={"level": 5}, two={"plugin": "a", "level": 4})
    assert awaited(host, host.reload(loaded)) == [None]
    assert agent.seen[2:] == [("a", "stop", 3), ("a", "start", 5)]


def test_tryfirst_moves_a_module(agent: ObservedAgent, host: PluginHost, plugins: Plugins) -> None:
    plugins.write_module("late", NOTES)
    plugins.write_module("early", NOTES.replace("@hookimpl", "@hookimpl(tryfirst=True)"))
    start(host, plugins, "late", "early")
    assert [name for name, *_ in agent.seen] == ["early", "late"]


def test_modules_and_classes_run_beside_each_other(
    agent: ObservedAgent, clock: Clock, host: PluginHost, plugins: Plugins
) -> None:
    plugins.write_module("module", NOTES)
    plugins.write("object", "@hookimpl\ndef member_failed(self): self.agent.seen.append('failed')")
    start(host, plugins, "module", "object")
    agent.happen("n2", kind=MemberEventKind.FAILED)
    turns(clock)
    assert agent.seen == [("module", "start", 1), "failed"]


# In a simulated cluster


def test_the_testing_kit_runs_modules(serf_cluster: Clusters, tmp_path: Path) -> None:
    (tmp_path / "fails.py").write_text(
        "from serfd.hooks import Struct, hookimpl\n"
        "class Settings(Struct):\n    most: int = 10\n"
        "failed = []\n"
        "@hookimpl\ndef member_failed(members): failed.extend(m.name for m in members)\n"
        "@hookimpl\ndef query(query, settings): return ' '.join(failed[:settings.most])\n"
    )
    cluster = serf_cluster(4)
    module = cluster.load(tmp_path / "fails.py")
    cluster.fail("n3")
    assert module.failed == ["n3"]
    assert cluster.query("failed", source="n2") == {"n1": b"n3"}
    assert cluster.reload(most=0) is module
    assert cluster.query("failed", source="n2") == {"n1": b""}
    other = cluster.load(tmp_path / "fails.py", "other", most=5)
    assert other is module
    cluster.unload("other")
    cluster.restart("n1")
    assert cluster.plugin().failed == []


def test_each_test_gets_a_fresh_module(tmp_path: Path) -> None:
    (tmp_path / "fails.py").write_text(
        "from serfd.hooks import hookimpl\nseen = []\n@hookimpl\ndef start(): seen.append(1)\n"
    )
    for _ in range(2):
        with SerfCluster(1) as cluster:
            assert cluster.load(tmp_path / "fails.py").seen == [1]


class Own:
    class Settings(Struct):
        x: int = 0

    @hookimpl
    def query(self, query: Query, agent: Agent, settings: Settings) -> str:
        return f"{agent.me.name} {settings.x}"


def test_a_class_without_init_uses_the_arguments(serf_cluster: Clusters) -> None:
    cluster = serf_cluster(2)
    cluster.load(Own, x=7)
    assert cluster.query("any") == {"n1": b"n1 7"}
