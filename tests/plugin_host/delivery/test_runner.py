"""One plugin from start to stop: delivery of events, failures, settings and timers."""

import logging

import pytest

from serfd.agent.mailbox import MAILBOX_SIZE
from serfd.events import MemberEventKind
from serfd.plugin_host.durable.syncer import SYNC_WITHIN
from tests.plugin_host.hosting import awaited, start, stats, turns, write_recorders

pytestmark = pytest.mark.usefixtures("both_modes")


def test_events_wait_for_the_start_and_then_come_in_order_one_at_a_time(
    agent, clock, host, plugins
):
    plugins.write(
        "slow",
        """
        @hookimpl
        async def start(self): await self.agent.gate("start")
        @hookimpl
        async def member_join(self, members):
            self.agent.seen.append("begin " + members[0].name)
            await self.agent.gate(members[0].name)
            self.agent.seen.append("end " + members[0].name)
        @hookimpl
        def member_failed(self, members): self.agent.seen.append("failed " + members[0].name)
        """,
    )
    _, started = start(host, plugins, "slow")
    agent.happen("n2")
    agent.happen("n2", kind=MemberEventKind.FAILED)
    agent.happen("n3")
    turns(clock)
    assert started == []
    assert agent.seen == []
    assert stats(host, "slow").state == "starting"
    agent.gate("start").callback(None)
    assert started == [None]
    turns(clock)
    assert agent.seen == ["begin n2"]
    agent.gate("n2").callback(None)
    turns(clock)
    assert agent.seen == ["begin n2", "end n2", "failed n2", "begin n3"]


@pytest.mark.parametrize(("own", "limit"), [({}, 30), ({"hook_timeout": "2m"}, 120)])
def test_a_plugin_can_have_its_own_hook_timeout_and_knows_it(
    own, limit, agent, clock, host, plugins, caplog
):
    plugins.write(
        "slow",
        """
        class Plugin:
            class Settings(Struct): pass
            def __init__(self, agent, settings): self.outside, self.agent = agent, agent._agent
            @hookimpl
            def start(self): self.agent.seen.append(self.outside.hook_timeout)
            @hookimpl
            async def member_join(self): await Deferred()
        """,
    )
    start(host, plugins, slow=own)
    assert agent.seen == [limit]
    agent.happen("n2")
    turns(clock)
    clock.advance(limit - 0.1)
    assert stats(host, "slow").timeouts == 0
    clock.advance(0.1)
    assert stats(host, "slow").timeouts == 1


@pytest.mark.slow
def test_events_dropped_from_a_full_mailbox_are_counted_logged_once_and_reported_to_the_plugin(
    agent, clock, host, plugins, caplog
):
    plugins.write(
        "slow",
        """
        @hookimpl
        async def user_event(self, event):
            if event.name.startswith("gate"):
                await self.agent.gate(event.name)
            self.agent.seen.append(event.name)
        @hookimpl
        def events_lost(self, count): self.agent.seen.append(count)
        """,
    )
    start(host, plugins, slow={"durable": False})  # a stored mailbox has more room

    def flood(gate):
        agent.user_event_happens(gate)
        turns(clock)
        for number in range(MAILBOX_SIZE + 3):
            agent.user_event_happens(f"{number} after {gate}")

    flood("gate1")
    assert stats(host, "slow").lost == 3
    assert agent.metrics.gauges["plugin.waiting.slow"] == stats(host, "slow").waiting > 1000
    agent.gates["gate1"].callback(None)
    turns(clock, MAILBOX_SIZE + 3)
    # The oldest of those that waited are missing; all others came in order.
    assert agent.seen == ["gate1", 3, *(f"{n} after gate1" for n in range(3, MAILBOX_SIZE + 3))]
    said = "plugin slow: 1024 events are waiting for it, the oldest are dropped"
    assert caplog.text.count(said) == 1
    # The mailbox was empty in between: it is said again.
    flood("gate2")
    assert caplog.text.count(said) == 2


def test_waiting_changes_of_a_kind_come_in_one_call(agent, clock, host, plugins):
    plugins.write(
        "slow",
        """
        @hookimpl
        async def member_join(self, members):
            self.agent.seen.append([member.name for member in members])
            await self.agent.gate("open")
        """,
    )
    start(host, plugins, "slow")
    agent.happen("n1")
    turns(clock)
    for number in range(2, 5):
        agent.happen(f"n{number}")
    agent.gates["open"].callback(None)
    turns(clock)
    assert agent.seen == [["n1"], ["n2", "n3", "n4"]]
    assert stats(host, "slow").merged == 2


def test_a_plugin_that_keeps_failing_rests_between_events_until_one_succeeds(
    agent, clock, host, plugins, caplog
):
    caplog.set_level(logging.INFO)
    plugins.write(
        "bad",
        """
        @hookimpl
        def user_event(self, event):
            self.agent.seen.append(event.name)
            if event.name != "good": raise ValueError("no such luck")
        """,
    )
    start(host, plugins, "bad")
    for number in range(5):
        agent.user_event_happens(f"e{number}")
    agent.user_event_happens("good")
    agent.user_event_happens("good")
    turns(clock)
    # Three in a row: now it is let rest for 1 s, then 2 s, then 4 s.
    assert agent.seen == ["e0", "e1", "e2"]
    assert stats(host, "bad").state == "failing"
    assert stats(host, "bad").last_error == "user_event('e2'): ValueError: no such luck"
    assert "plugin bad: 3 calls in a row failed; pausing for 1 s" in caplog.text
    for rest, seen in ((1, "e3"), (2, "e4"), (4, "good")):
        clock.advance(rest - 0.01)
        assert agent.seen[-1] != seen
        clock.advance(0.01)
        assert agent.seen[-1] == seen
    turns(clock)
    assert agent.seen[-2:] == ["good", "good"]
    assert "plugin bad: works again" in caplog.text
    assert stats(host, "bad").state == "running"


def test_a_warning_of_the_loader_is_the_last_error_until_a_call_fails(agent, clock, host, plugins):
    plugins.write("a", "def member_join(self): ...\n@hookimpl\ndef user_event(self): 1 / 0")
    start(host, plugins, "a")
    assert "method member_join has the name of a hook" in stats(host, "a").last_error
    assert stats(host, "a").errors == 0
    agent.user_event_happens("e")
    turns(clock)
    assert "ZeroDivisionError" in stats(host, "a").last_error


def test_a_rest_is_never_longer_than_a_minute(agent, clock, host, plugins):
    plugins.write("bad", "@hookimpl\ndef user_event(self): raise ValueError")
    start(host, plugins, "bad")
    for number in range(30):
        agent.user_event_happens(f"e{number}")
    clock.pump([60.0] * 60)
    assert stats(host, "bad").errors == 30


def test_a_plugin_that_fails_on_queries_is_not_asked_while_it_rests(agent, clock, host, plugins):
    plugins.write("bad", "@hookimpl\ndef query(self): raise ValueError")
    start(host, plugins, "bad")
    for _ in range(5):
        agent.query_happens(deadline=100.0)
        turns(clock)
    assert stats(host, "bad").calls == 3
    clock.advance(1)
    agent.query_happens(deadline=100.0)
    turns(clock)
    assert stats(host, "bad").calls == 4


def test_new_settings_come_between_two_events(agent, clock, host, plugins):
    plugins.write(
        "set",
        """
        class Plugin:
            class Settings(Struct, frozen=True):
                level: int = 1
            def __init__(self, agent, settings):
                self.agent, self.level = agent._agent, settings.level
            @hookimpl
            def start(self): self.agent.seen.append(f"start {self.level}")
            @hookimpl
            def reload(self, settings): self.level = settings.level
            @hookimpl
            async def user_event(self, event):
                await self.agent.gate(event.name)
                self.agent.seen.append(f"{event.name} {self.level}")
        """,
    )
    old, _ = start(host, plugins, set={"level": 1})
    agent.user_event_happens("e1")
    agent.user_event_happens("e2")
    turns(clock)
    new = plugins.load(held=host.kept(), set={"level": 2})
    assert new[0].plugin is old[0].plugin
    reloaded = awaited(host, host.reload(new))
    turns(clock)
    assert reloaded == []
    agent.gates["e1"].callback(None)
    agent.gate("e2").callback(None)
    turns(clock)
    assert reloaded == [None]
    assert agent.seen == ["start 1", "e1 1", "e2 2"]


def test_a_plugin_that_did_not_take_its_settings_is_failing_until_it_is_replaced(
    agent, clock, host, plugins, caplog
):
    caplog.set_level(logging.INFO)
    plugins.write(
        "set",
        """
        class Plugin:
            class Settings(Struct, frozen=True):
                level: int = 1
            def __init__(self, agent, settings):
                self.agent, self.level = agent._agent, settings.level
            @hookimpl
            def reload(self, settings):
                if settings.level < 0: raise ValueError("too low")
                self.level = settings.level
            @hookimpl
            def user_event(self): self.agent.seen.append(self.level)
        """,
    )
    old, _ = start(host, plugins, set={"level": 1})

    def reload(level):
        loaded = plugins.load(held=host.kept(), set={"level": level})
        reloaded = awaited(host, host.reload(loaded))
        turns(clock)
        assert reloaded == [None]
        agent.user_event_happens()
        turns(clock)
        return loaded[0].plugin

    assert reload(2) is old[0].plugin
    assert "plugin set: has taken its new settings" in caplog.messages
    assert reload(-1) is old[0].plugin
    assert "plugin set: reload failed, it may still use its old settings; " in caplog.text
    # Its events go well meanwhile.
    assert (stats(host, "set").state, agent.seen) == ("failing", [2, 2])
    assert stats(host, "set").last_error == "reload: ValueError: too low"
    new = reload(-1)
    assert new is not old[0].plugin
    assert (stats(host, "set").state, agent.seen) == ("running", [2, 2, -1])


def test_timers_run_like_hooks_and_end_with_the_plugin(agent, clock, host, plugins, caplog):
    plugins.write(
        "a",
        """
        class Plugin:
            def __init__(self, agent):
                self.agent = agent._agent
                agent.every(10, self.look)
                self.end = agent.every(4, self.short)
                agent.later(3, self.once)
            async def look(self):
                self.agent.seen.append("look")
                await self.agent.gate("look")
                raise ValueError("no such luck")
            def short(self):
                self.agent.seen.append("short")
                self.end()
            def once(self): self.agent.seen.append("once")
        """,
    )
    start(host, plugins, "a")
    assert clock.getDelayedCalls()
    clock.pump([1.0] * 9)
    assert agent.seen == ["once", "short"]
    clock.advance(1)
    assert agent.seen[2:] == ["look"]
    clock.pump([1.0] * 20)
    # One does not come while the one before it is under way.
    assert agent.seen[2:] == ["look"]
    agent.gates["look"].callback(None)
    assert "plugin a: look() failed" in caplog.text
    assert stats(host, "a").errors == 1
    clock.pump([1.0] * 10)
    assert agent.seen[2:] == ["look", "look"]
    assert awaited(host, host.stop()) == [None]
    assert clock.getDelayedCalls() == []


@pytest.mark.parametrize(
    ("hook", "wait"),
    [
        ("def start(self):\n        if 'works' not in self.agent.gates: raise ValueError", 0),
        ("async def start(self): await self.agent.gate('works')", 30),
    ],
)
def test_a_plugin_whose_start_fails_is_shown_as_failing_and_started_again_while_events_wait(
    hook, wait, agent, clock, host, plugins, caplog
):
    write_recorders(plugins, "good")
    plugins.write(
        "bad",
        "FAILS = True\nclass Plugin:\n    def __init__(self, agent): self.agent = agent._agent\n"
        f"    @hookimpl\n    {hook}\n"
        "    @hookimpl\n    def member_join(self, members):\n"
        "        self.agent.seen.append(f'bad {[m.name for m in members]}')\n"
        "    @hookimpl\n    def stop(self): self.agent.seen.append('bad stop')",
    )
    _, started = start(host, plugins, "bad", "good")
    agent.happen("n2")
    clock.advance(wait)
    assert started == [None]
    agent.happen("n3")
    turns(clock)
    assert agent.seen == ["good start", "good n2", "good n3"]
    assert stats(host, "bad").state == "failing"
    assert stats(host, "good").state == "running"
    assert "plugin bad: start failed, next attempt in 1 s" in caplog.text
    agent.gate("works").callback(None)
    clock.advance(1)
    turns(clock)
    assert agent.seen[3:] == ["bad ['n2', 'n3']"]
    assert stats(host, "bad").state == "running"
    awaited(host, host.stop())
    assert agent.seen[4:] == ["good stop", "bad stop"]
    assert stats(host, "bad").state == "stopped"
    clock.advance(SYNC_WITHIN)  # for the results, whose syncer belongs to the daemon
    assert clock.getDelayedCalls() == []


def test_user_events_and_membership_events_come_in_one_order(agent, clock, host, plugins):
    plugins.write(
        "a",
        """
        @hookimpl
        async def user_event(self, event):
            await self.agent.gate(event.name)
            self.agent.seen.append((event.name, event.payload, event.ltime, event.coalesce))
        @hookimpl
        def member_join(self, members): self.agent.seen.append(members[0].name)
        """,
    )
    plugins.write("deaf", "@hookimpl\ndef member_failed(self): self.agent.seen.append('never')")
    start(host, plugins, "a", "deaf")
    agent.user_event_happens("one", b"1\xff")
    agent.happen("n2")
    agent.user_event_happens("two")
    turns(clock)
    assert agent.seen == []
    agent.gate("two").callback(None)
    agent.gate("one").callback(None)
    turns(clock)
    assert agent.seen == [("one", b"1\xff", 1, False), "n2", ("two", b"", 1, False)]


def test_a_durable_plugin_gets_no_event_after_its_time_to_drain_is_over(
    agent, clock, host, plugins, caplog
):
    caplog.set_level(logging.INFO)
    plugins.write(
        "slow",
        """
        @hookimpl
        async def user_event(self, event):
            self.agent.seen.append(event.name)
            await Deferred()
        @hookimpl
        async def stop(self): await Deferred()
        """,
    )
    start(host, plugins, slow={"durable": True})
    agent.user_event_happens("e1")
    agent.user_event_happens("e2")
    turns(clock)
    stopped = awaited(host, host.stop())
    clock.advance(15)
    turns(clock)
    assert agent.seen == ["e1"]
    assert "plugin slow: stopping, 2 waiting events are kept" in caplog.messages
    clock.advance(15)
    assert stopped == [None]
    assert clock.getDelayedCalls() == []


def test_a_reload_does_not_wait_for_a_start_that_fails(agent, clock, host, plugins):
    plugins.write(
        "set",
        """
        class Plugin:
            class Settings(Struct, frozen=True):
                level: int = 1
            def __init__(self, agent, settings): self.agent = agent._agent
            @hookimpl
            async def start(self): await self.agent.gate("works")
            @hookimpl
            def reload(self, settings): self.agent.seen.append(settings.level)
        """,
    )
    start(host, plugins, set={"level": 1})
    reloaded = awaited(host, host.reload(plugins.load(held=host.kept(), set={"level": 2})))
    assert reloaded == []
    clock.advance(30)
    assert stats(host, "set").state == "failing"
    assert reloaded == [None]
    agent.gates.clear()
    agent.gate("works").callback(None)
    clock.advance(1)
    turns(clock)
    assert (stats(host, "set").state, agent.seen) == ("running", [2])


def test_a_plugin_that_stops_while_it_starts_still_gets_waiting_events(agent, clock, host, plugins):
    plugins.write(
        "slow",
        """
        @hookimpl
        async def start(self): await self.agent.gate("start")
        @hookimpl
        def user_event(self, event): self.agent.seen.append(event.name)
        @hookimpl
        def stop(self): self.agent.seen.append("stop")
        """,
    )
    start(host, plugins, "slow")
    agent.user_event_happens("e1")
    stopped = awaited(host, host.stop())
    agent.gate("start").callback(None)
    turns(clock)
    assert agent.seen == ["e1", "stop"]
    assert stopped == [None]


def test_a_plugin_whose_start_fails_while_it_stops_is_not_started_again(
    agent, clock, host, plugins, caplog
):
    plugins.write(
        "slow",
        """
        @hookimpl
        async def start(self): await self.agent.gate("start")
        @hookimpl
        def user_event(self, event): self.agent.seen.append(event.name)
        """,
    )
    start(host, plugins, "slow")
    agent.user_event_happens("e1")
    stopped = awaited(host, host.stop())
    caplog.set_level(logging.INFO)
    agent.gate("start").errback(ValueError())
    turns(clock)
    assert stopped == [None]
    assert "plugin slow: stopping, 1 waiting events are kept" in caplog.text
    clock.advance(SYNC_WITHIN)
    assert (stats(host, "slow").calls, agent.seen) == (1, [])
    assert clock.getDelayedCalls() == []


def test_settings_that_a_stopping_plugin_cannot_take_delay_no_reload(agent, clock, host, plugins):
    plugins.write(
        "set",
        """
        class Plugin:
            class Settings(Struct, frozen=True):
                level: int = 1
            def __init__(self, agent, settings): self.agent = agent._agent
            @hookimpl
            async def user_event(self): await Deferred()
            @hookimpl
            def reload(self, settings): self.agent.seen.append(settings.level)
        """,
    )
    start(host, plugins, set={"level": 1})
    agent.user_event_happens("e1")
    turns(clock)
    reloaded = awaited(host, host.reload(plugins.load(held=host.kept(), set={"level": 2})))
    stopped = awaited(host, host.stop())
    clock.advance(15)
    turns(clock)
    assert (reloaded, stopped, agent.seen) == ([None], [None], [])
