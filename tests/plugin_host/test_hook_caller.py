"""Calls of hooks: arguments, results, errors and time limits."""

import logging

import pytest

from serfd.plugin_host.durable.syncer import SYNC_WITHIN
from serfd.plugin_host.hook_calls import ERROR_MAX
from serfd.system.storage.open_files import LOOK_INTERVAL
from tests.plugin_host.hosting import ANSWER, TROUBLE, start, stats, turns

pytestmark = pytest.mark.usefixtures("both_modes")


@pytest.mark.parametrize(
    "hook",
    [
        "def member_join(self, members): self.agent.seen.append('done')",
        "def member_join(self): self.agent.seen.append('done')",
        "def member_join(self, *, members): self.agent.seen.append('done')",
        "@staticmethod\ndef member_join(members): SEEN.append('done')",
        "def member_join(self, members): return succeed(self.agent.seen.append('done'))",
        "async def member_join(self): self.agent.seen.append('done')",
        "async def member_join(self, members): self.agent.seen.append(await succeed('done'))",
    ],
)
def test_a_hook_is_a_function_a_coroutine_or_returns_a_deferred_and_takes_what_it_wants(
    hook, agent, clock, host, plugins
):
    plugins.write(
        "a",
        "SEEN = []\nclass Plugin:\n    def __init__(self, agent):\n"
        "        self.agent = agent = agent._agent\n        globals()['SEEN'] = agent.seen\n"
        "    @hookimpl\n    " + hook.replace("\n", "\n    "),
    )
    start(host, plugins, "a")
    agent.happen("n2")
    turns(clock)
    assert agent.seen == ["done"]
    assert (stats(host, "a").calls, stats(host, "a").errors) == (1, 0)


def test_an_exception_is_counted_and_logged_with_plugin_hook_and_event(
    agent, clock, host, plugins, caplog
):
    path = plugins.write("bad", "@hookimpl\n" + TROUBLE["raises"])
    start(host, plugins, "bad")
    agent.happen("n2", "n3", "n4", "n5", "n6")
    turns(clock)
    (record,) = [r for r in caplog.records if r.levelno == logging.ERROR]
    assert record.getMessage() == ("plugin bad: member_join('n2', 'n3', 'n4' and 2 more) failed")
    assert "ValueError: no such luck" in caplog.text
    assert str(path) in caplog.text
    assert (stats(host, "bad").errors, stats(host, "bad").timeouts) == (1, 0)


def test_a_hook_that_hangs_is_cancelled_after_hook_timeout_and_logged(
    agent, clock, host, plugins, caplog
):
    plugins.write(
        "bad",
        """
        @hookimpl
        async def member_join(self, members):
            try:
                await Deferred()
            except CancelledError:
                self.agent.seen.append("cancelled " + members[0].name)
                raise
        """,
    )
    start(host, plugins, "bad")
    for name in ("n2", "n3"):
        agent.happen(name)
        turns(clock)
    clock.advance(29.9)
    assert agent.seen == []
    clock.advance(0.1)
    assert agent.seen == ["cancelled n2"]
    assert "plugin bad: member_join('n2') did not finish in time; cancelling it" in caplog.text
    clock.pump([0, 30])
    assert agent.seen == ["cancelled n2", "cancelled n3"]
    assert (stats(host, "bad").errors, stats(host, "bad").timeouts) == (0, 2)
    clock.advance(SYNC_WITHIN)
    (journal_look,) = clock.getDelayedCalls()  # for as long as it has failed events
    assert journal_look.getTime() <= clock.seconds() + LOOK_INTERVAL


@pytest.mark.parametrize(
    "hook",
    [
        "def member_join(self): self.agent.block(0.25)",
        "async def member_join(self):\n    await self.agent.gate('x')\n    self.agent.block(0.25)",
        "async def member_join(self):\n    self.agent.block(0.25)\n    raise ValueError",
    ],
)
@pytest.mark.parametrize("both_modes", [False], indirect=True)
def test_a_hook_that_blocks_the_reactor_is_logged(hook, agent, clock, host, plugins, caplog):
    plugins.write("bad", "@hookimpl\n" + hook)
    start(host, plugins, "bad")
    agent.happen("n2")
    turns(clock)
    agent.gate("x").callback(None)
    assert "plugin bad: member_join('n2') blocked the daemon for 250 ms" in caplog.text


def test_waiting_is_not_blocking(agent, clock, host, plugins, caplog):
    plugins.write("good", "@hookimpl\nasync def member_join(self): await self.agent.gate('x')")
    start(host, plugins, "good")
    agent.happen("n2")
    turns(clock)
    agent.block(20)
    agent.gate("x").callback(None)
    assert stats(host, "good").calls == 1
    assert "blocked" not in caplog.text


def test_a_long_error_is_cut_between_two_words(agent, clock, host, plugins):
    plugins.write("a", "@hookimpl\ndef user_event(self): raise ValueError('word ' * 200)")
    plugins.write("b", "@hookimpl\ndef user_event(self): raise ValueError('x' * 1000)")
    start(host, plugins, "a", "b")
    agent.user_event_happens("e")
    turns(clock)
    assert stats(host, "a").last_error.endswith(" word …")
    assert len(stats(host, "a").last_error) <= ERROR_MAX
    assert stats(host, "b").last_error == "user_event('e'): ValueError: …"


def test_the_log_names_the_user_event_of_a_failed_call(agent, clock, host, plugins, caplog):
    plugins.write("bad", "@hookimpl\ndef user_event(self): raise ValueError('no such luck')")
    start(host, plugins, "bad")
    agent.user_event_happens("de\nploy")
    turns(clock)
    assert "plugin bad: user_event('de\\nploy') failed" in caplog.text


@pytest.mark.parametrize(
    ("hook", "sent"),
    [
        ("def query(self, query): return b'\\xff\\0'", [b"\xff\0"]),
        ("def query(self, query): return query.name + ' ä\\udcff'", [b"load \xc3\xa4\xff"]),
        ("def query(self): return b''", [b""]),
        ("def query(self): return ''", [b""]),
        ("def query(self): return None", []),
        ("def query(self): pass", []),
        ("async def query(self): return await succeed(b'x')", [b"x"]),
        ("async def query(self): return await succeed(None)", []),
        ("def query(self): return succeed(b'x')", [b"x"]),
        ("@staticmethod\ndef query(query): return query.source", [b"n2"]),
    ],
)  # fmt: skip
def test_the_answer_is_what_the_hook_its_deferred_or_its_coroutine_returns(
    hook, sent, agent, clock, host, plugins
):
    plugins.write("a", f"@hookimpl\n{hook}")
    start(host, plugins, "a")
    query = agent.query_happens("load")
    assert agent.responses == []  # not inside the listener
    turns(clock)
    assert agent.responses == [(query, payload) for payload in sent]
    assert (stats(host, "a").calls, stats(host, "a").errors) == (1, 0)
    assert clock.getDelayedCalls() == []


@pytest.mark.parametrize(
    ("answer", "said"),
    [
        ("7", "TypeError: query returned a int, expected bytes, str or None"),
        ("bytearray(1)", "TypeError: query returned a bytearray, expected bytes, str or None"),
        ("'\\ud800'", "surrogates not allowed"),
        ("1 / 0", "ZeroDivisionError"),
    ],
)
def test_an_invalid_answer_is_an_error_of_the_plugin(
    answer, said, agent, clock, host, plugins, caplog
):
    plugins.write("bad", ANSWER.format(name="bad", answer=answer))
    start(host, plugins, "bad")
    agent.query_happens("load")
    turns(clock)
    (record,) = [r for r in caplog.records if r.levelno == logging.ERROR]
    assert record.getMessage() == "plugin bad: query('load' of 'n2') failed"
    assert said in caplog.text
    assert stats(host, "bad").errors == 1
