"""`keep_in_step`, in simulated clusters."""

import asyncio
import re
import subprocess
import sys
from pathlib import Path
from threading import current_thread, main_thread
from typing import ClassVar
from zlib import crc32

import pytest
from twisted.internet.defer import Deferred, succeed

from serfd.hooks import ConfigError, DrainIncomplete, RetryLater, Topic, hookimpl, keep_in_step
from serfd.testing import HookFailed
from tests.features.failover.outside import QUORUM, Outside

pytestmark = pytest.mark.slow

BOTH_PROCESSES = pytest.mark.parametrize("own_process", [False, True])


@pytest.fixture
def outside():
    return Outside()


@pytest.fixture
def web(serf_cluster):
    """Three members, each with an instance of `web`."""
    cluster = serf_cluster(3)
    for name in cluster.names:
        cluster.set_service(name, "web", port=80)
    return cluster


class Bystander:
    def __init__(self, agent):
        self.agent = agent


def agent_of(cluster, name):
    agents = vars(cluster).setdefault("bystanders", {})
    if name not in agents:
        agents[name] = cluster.load(Bystander, on=name).agent
    return agents[name]


def problems(cluster, name="n1", kind="in-step"):
    return [each.cause for each in agent_of(cluster, name).problems() if each.kind == kind]


class Drain:
    """A drain under way, which notes what the outside has when it ends."""

    def __init__(self, cluster, outside, name, instance="web", *, undo=False, **options):
        agent, self.texts, self.result, self.names = agent_of(cluster, name), [], None, None
        begin = agent.undrain if undo else agent.drain

        def ended(result):
            self.result, self.names = getattr(result, "value", result), outside.names

        show = lambda state: self.texts.extend(state.waiting.values())  # noqa: E731
        begin(instance, delay=0, progress=show, **options).addBoth(ended)

    @property
    def has_succeeded(self):
        return getattr(self.result, "stage", "") == "done"


def others(cluster, *names):
    return [each for each in cluster.names if each not in names]


# The calls.


@BOTH_PROCESSES
def test_the_function_gets_the_healthy_instances_at_first_and_after_changes(
    web, outside, own_process
):
    web.load(outside.plugin(service="web"), own_process=own_process)
    web.set_service("n2", "web", "critical")
    web.set_service("n2", "web", "warning")
    assert [names for *_, names in outside.calls] == [
        ["n1", "n2", "n3"], ["n1", "n3"], ["n1", "n2", "n3"],
    ]  # fmt: skip


def test_an_unhealthy_instance_beside_a_healthy_one_is_left_out(web, outside):
    web.set_service("n1", "second", "critical", name="web", port=81)
    web.load(outside.plugin(service="web"))
    assert outside.names == ["n1", "n2", "n3"]


def test_without_a_service_it_gets_the_well_members_with_the_tags(serf_cluster, outside):
    cluster = serf_cluster(4)
    for name in "n2", "n3", "n4":
        cluster.update_tags(name, role="db")
    cluster.update_tags("n3", health="critical")
    cluster.load(outside.plugin(tags={"role": "d."}))
    assert outside.names == ["n2", "n4"]
    cluster.fail("n4")
    assert outside.names == ["n2"]


@BOTH_PROCESSES
def test_all_members_stay_in_the_list_and_hold_up_no_drain(serf_cluster, outside, own_process):
    cluster = serf_cluster(6)
    for name in cluster.names[1:]:
        cluster.update_tags(name, role="db")
    cluster.load(outside.plugin(all_members=True, tags={"role": "db"}), own_process=own_process)
    cluster.update_tags("n3", health="critical")
    cluster.fail("n4")
    cluster.leave("n5")
    outside.takes, calls = 1000, len(outside.calls)
    drain = Drain(cluster, outside, "n6", "", force=True)
    cluster.run(3)
    assert drain.has_succeeded
    assert len(outside.calls) > calls
    assert {tuple(names) for *_, names in outside.calls} == {("n2", "n3", "n4", "n5", "n6")}


def test_drift_is_repaired_at_the_interval_or_by_refresh(web, outside):
    mirror = web.load(outside.plugin(service="web", interval=20))
    outside.names = ["stray"]
    web.run(20)
    assert (outside.names, len(outside.calls)) == (["n1", "n2", "n3"], 2)
    mirror.step.refresh()
    web.settle()
    assert len(outside.calls) == 3


def test_changes_during_a_call_are_merged_into_one_later_call(web, outside):
    outside.takes = 10
    mirror = web.load(outside.plugin(service="web"))
    mirror.step.refresh()
    for name in "n2", "n3":
        web.run(2)
        web.simulation.update_tags(name, {"health": "critical"})
    web.settle()
    assert [names for *_, names in outside.calls[1:]] == [["n1", "n2", "n3"], ["n1"]]
    assert outside.overlaps == 0


def test_an_isolated_node_makes_no_call_and_reports_that(web, outside):
    web.load(outside.plugin(service="web", allow_empty=True))
    with web.partition("n1"):
        calls = len(outside.calls)
        web.run(130)
        assert len(outside.calls) == calls
        assert "keeps its old list: isolated" in problems(web)[0]
    web.run(5)
    assert (outside.names, problems(web)) == (["n1", "n2", "n3"], [])


@BOTH_PROCESSES
def test_while_isolated_follows_the_other_member_of_a_pair(serf_cluster, outside, own_process):
    cluster = serf_cluster(2)
    cluster.load(outside.plugin(while_isolated=True), own_process=own_process)
    cluster.fail("n2")
    assert (outside.names, problems(cluster)) == (["n1"], [])
    cluster.restart("n2")
    assert (outside.names, problems(cluster)) == (["n1", "n2"], [])


@BOTH_PROCESSES
def test_while_isolated_waits_for_the_join_and_no_longer(serf_cluster, outside, own_process):
    cluster = serf_cluster(1, retry_join=["10.0.0.2"], retry_interval="1s")
    cluster.update_tags("n1", role="db")  # so the join does not change the list
    plugin = outside.plugin(while_isolated=True, tags={"role": "db"}, interval=3600)
    cluster.load(plugin, own_process=own_process)
    assert outside.calls == []
    cluster.join("n2")
    cluster.run(5)
    assert [names for _, _, names in outside.calls] == [["n1"]]


@pytest.mark.parametrize(
    ("while_isolated", "argument"), [(False, "while_isolated=True"), (True, "allow_empty")]
)
def test_the_survivor_of_a_pair_names_the_argument_that_it_lacks(
    serf_cluster, outside, while_isolated, argument
):
    cluster = serf_cluster(2)
    cluster.set_service("n2", "web")
    agent = cluster.load(outside.plugin(service="web", while_isolated=while_isolated)).agent
    cluster.fail("n2")
    [problem] = (each for each in agent.problems() if each.kind == "in-step")
    assert argument in problem.remedy
    assert outside.names == ["n2"]


@BOTH_PROCESSES
@pytest.mark.parametrize(
    ("statement", "advice"),
    [
        ("members[0]['name']", "write member.name or member.tags[KEY]"),
        ("json.dumps(members)", "pass member.as_json() for each member"),
        ("self.db.cursor()", "open the connection in the function that uses it"),
    ],
)
def test_a_common_mistake_gets_its_fix_and_its_line(
    serf_cluster, tmp_path, statement, advice, own_process
):
    (path := tmp_path / "mine.py").write_text(
        "import json, sqlite3, serfd.hooks\n"
        "class Plugin:\n"
        f"  def update(self, members): {statement}\n"
        "  def __init__(self, agent):\n"
        "    self.agent, self.db = agent, sqlite3.connect(':memory:')\n"
        "    agent.at_stop(self.db.close)\n"
        "    serfd.hooks.keep_in_step(agent, self.update)\n"
    )
    cluster = serf_cluster(1)
    with cluster.errors_allowed():
        cluster.load(path, own_process=own_process)
        assert cluster.stats().last_error.endswith(advice)
        [problem] = (each for each in cluster.problems() if each.kind == "in-step")
        cluster.unload("mine")
    assert problem.cause.endswith(advice)
    assert problem.remedy == f"fix {path}:3, then reload"


@pytest.mark.parametrize("allow_empty", [False, True])
def test_an_empty_list_is_passed_only_if_that_is_allowed(web, outside, allow_empty):
    web.load(outside.plugin(service="web", allow_empty=allow_empty))
    for name in web.names:
        web.set_service(name, "web", "critical")
    kept = "mirror web is out of step: it keeps its old list: no instance is healthy"
    assert (outside.names, problems(web)) == (([], []) if allow_empty else (["n3"], [kept]))
    web.set_service("n1", "web")
    assert (outside.names, problems(web)) == (["n1"], [])


@BOTH_PROCESSES
def test_a_failure_is_repeated_with_back_off_and_listed_until_a_success(web, outside, own_process):
    outside.error = OSError("503")
    with web.errors_allowed():
        web.load(outside.plugin(service="web"), own_process=own_process)
        web.run(20)
        web.set_service("n2", "web", "critical")  # which does not shorten the pause
        web.run(75)
    times = [round(time - outside.calls[0][0]) for time, *_ in outside.calls]
    assert times == [0, 1, 3, 7, 15, 31, 61, 91]
    assert problems(web) == ["mirror web is out of step: update() failed: OSError: 503"]
    assert web.stats("mirror").errors == 8
    outside.error = None
    web.run(30)
    assert (outside.names, problems(web)) == (["n1", "n3"], [])


def test_an_error_of_several_lines_is_shown_in_one_and_not_blamed_on_the_member(web, outside):
    outside.error = OSError("503\n  see the manual\n")
    with web.errors_allowed():
        plugin = web.load(outside.plugin(service="web"))
    [problem] = plugin.agent.problems()
    assert problem.cause.endswith("update() failed: OSError: 503 see the manual")
    assert problem.remedy.startswith("check that what update() calls works")


def test_an_error_whose_message_cannot_be_made_is_listed_and_repeated(web, outside):
    outside.error = type("Odd", (OSError,), {"__str__": lambda _: 404})()
    with web.errors_allowed():
        web.load(outside.plugin(service="web"))
        web.run(5)
    assert problems(web) == ["mirror web is out of step: update() failed: Odd: str() has failed"]
    outside.error = None
    web.run(5)
    assert outside.names == ["n1", "n2", "n3"]


def lines(cluster, *levels):
    return [each for each in cluster.log.splitlines() if each.startswith(levels)]


def test_an_outage_is_one_line_for_each_kind_of_error_and_its_traceback_is_at_debug(
    web, outside, caplog
):
    outside.error = OSError("503")
    with web.errors_allowed():
        web.load(outside.plugin(service="web"))
        web.run(70)
        assert len(lines(web, "ERROR", "WARNING")) == 1
        outside.error = KeyError("id")
        web.run(70)
    first, second = lines(web, "ERROR", "WARNING")
    assert ("update() failed: OSError: 503;" in first, "KeyError" in second) == (True, True)
    assert {each.levelname for each in caplog.records if each.exc_info} == {"DEBUG"}


def test_the_kit_raises_the_functions_error_as_the_cause(web, outside):
    outside.error = OSError("503")
    with pytest.raises(HookFailed) as raised:
        web.load(outside.plugin(service="web"))
    assert raised.value.__cause__ is outside.error


def test_retry_later_sets_the_pause_and_is_no_error(web, outside):
    outside.error = RetryLater(45)
    web.load(outside.plugin(service="web"))
    outside.error = None
    web.run(40)
    assert (outside.names, len(problems(web))) == (None, 1)
    web.run(6)
    assert (len(outside.names), problems(web), web.stats("mirror").errors) == (3, [], 0)


def test_a_call_that_hangs_is_cancelled_and_repeated(web, outside):
    outside.takes = 1000
    with web.errors_allowed():
        web.load(outside.plugin(service="web", timeout=5))
    assert outside.cancelled == 1
    assert "has not ended within 5 s" in problems(web)[0]
    outside.takes = 0
    web.run(2)
    assert len(outside.names) == 3


def test_close_cancels_the_call_and_ends_all(web, outside):
    mirror = web.load(outside.plugin(service="web", quorum=0))
    outside.takes = 10
    mirror.step.refresh()
    web.run(1)
    mirror.step.close()
    web.set_service("n2", "web", "critical")
    drain = Drain(web, outside, "n3")
    web.run(100)
    assert (outside.cancelled, len(outside.calls), drain.has_succeeded) == (1, 2, True)
    keep_in_step(mirror.agent, mirror.update, service="web")  # the name is free again


# Plain functions.


def plain(function, **options):
    class Plain:
        def __init__(self, agent):
            keep_in_step(agent, function, **options)

    return Plain


def test_a_plain_function_runs_in_a_thread_and_may_return_a_coroutine(web):
    seen = []

    async def finish(count):
        seen.append((count, current_thread() is main_thread()))

    def begin(members):
        seen.append(current_thread() is main_thread())
        return finish(len(members))

    web.load(plain(begin))
    assert seen == [False, (3, True)]


@pytest.mark.parametrize(
    ("function", "message"),
    [(lambda _: succeed(None), "use async def"), (lambda _: sys.exit(3), "SystemExit: 3")],
)
def test_a_mistake_in_the_function_fails_the_test(web, function, message):
    with pytest.raises(HookFailed, match=message):
        web.load(plain(function))


class Threaded:
    """Its threads end when the test says so."""

    threads: ClassVar[list] = []

    def __init__(self, agent):
        self.agent = agent
        agent.in_thread = self.in_thread
        keep_in_step(agent, len, quorum=QUORUM, timeout=20)

    def in_thread(self, function):
        self.threads.append((self.agent.name, ended := Deferred()))
        return ended


def test_a_thread_that_has_timed_out_delays_the_next_call_even_after_a_reload(web):
    Threaded.threads = threads = []
    with web.errors_allowed():
        # In a plugin's own process, the thread would end with that process.
        web.load(Threaded, on=["n1"], own_process=False)
        web.unload("threaded")
        web.load(Threaded, on=["n1"], own_process=False)
        web.run(100)
        assert len(threads) == 1
        threads[0][1].callback(None)
        web.run(30)
        assert len(threads) == 2


# Drains.


@BOTH_PROCESSES
def test_a_drain_and_a_return_wait_for_a_successful_call(web, outside, own_process):
    web.load(outside.plugin(service="web"), own_process=own_process)
    outside.error, outside.takes = OSError("503"), 1
    with web.errors_allowed():
        drain = Drain(web, outside, "n2")
        web.run(10)
    assert drain.result is None
    assert "mirror: update() failed: OSError: 503" in drain.texts
    outside.error = None
    web.run(20)
    assert (drain.has_succeeded, drain.names) == (True, ["n1", "n3"])
    back = Drain(web, outside, "n2", undo=True)
    web.run(3)
    agent_of(web, "n2").registry.report("web", "passing", "")
    web.run(10)
    assert (back.has_succeeded, back.names) == (True, ["n1", "n2", "n3"])


@pytest.mark.parametrize("quorum", [None, QUORUM])
@pytest.mark.parametrize("force", [False, True])
def test_only_a_forced_drain_ends_while_the_last_instance_is_kept(web, outside, quorum, force):
    web.load(outside.plugin(service="web", quorum=quorum), on=web.names)
    for name in "n1", "n2":
        web.set_service(name, "web", None)
    drain = Drain(web, outside, "n3", keep=0, force=force, timeout=10)
    web.run(12)
    assert (drain.has_succeeded, isinstance(drain.result, DrainIncomplete)) == (force, not force)


@pytest.mark.parametrize("quorum", [None, QUORUM])
@pytest.mark.parametrize(
    ("options", "instance", "waits"),
    [
        ({}, "web", False),
        ({}, "", True),
        ({"service": "web"}, "web", True),
        ({"service": "db", "allow_empty": True}, "", False),
        ({"tags": {"role": "db"}, "allow_empty": True}, "", False),
        ({"all_members": True}, "", False),
    ],
)
def test_during_an_outage_only_a_drain_that_changes_the_list_waits(
    web, outside, quorum, options, instance, waits
):
    outside.error = OSError("503")  # from the start, so nobody knows what the outside has
    with web.errors_allowed():
        web.load(outside.plugin(quorum=quorum, **options), on=web.names)
        web.run(15)
        drain = Drain(web, outside, "n2", instance)
        web.run(15)
    outside.error = None
    assert drain.has_succeeded is not waits


@pytest.mark.parametrize(
    ("quorum", "own_process"),
    [(None, False), (QUORUM, False), pytest.param(QUORUM, True, marks=pytest.mark.series)],
)
def test_a_drain_of_an_instance_waits_for_a_working_list_of_members(web, quorum, own_process):
    routes = []

    class Router:
        def __init__(self, agent):
            keep_in_step(agent, self.update, quorum=quorum)

        async def update(self, members):
            await asyncio.sleep(4)
            routes[:] = [it.name for it in members if it.services[0].health == "passing"]

    web.load(Router, on=web.names if quorum else "n1", own_process=own_process)
    web.run(30)
    for undo, expected in (False, ["n1", "n3"]), (True, web.names):
        drain = Drain(web, Outside(), "n2", undo=undo)
        while drain.result is None:
            web.run(0.25)
        assert (routes, drain.result.unconfirmed) == (expected, {})
        assert "n1" in drain.result.confirmed


@pytest.mark.parametrize(
    ("fault", "quorum", "why"),
    [
        ("fails", None, "503"),
        ("fails", QUORUM, "503"),
        ("has no holder", "majority of 7", "members has no holder"),
        ("keeps its list", None, "keeps its old list"),
    ],
)
def test_a_list_of_members_that_does_not_work_is_named_as_unconfirmed(
    web, outside, fault, quorum, why
):
    web.update_tags("n2", role="web")
    web.load(outside.plugin(quorum=quorum, tags={"role": "web"}), on=web.names)
    web.run(15)
    with web.errors_allowed():
        outside.error = OSError("503")
        if fault == "keeps its list":
            outside.error = None
            web.update_tags("n2", health="critical")
        drain = Drain(web, outside, "n2")
        web.run(3)
    outside.error = None
    assert (drain.result.confirmed, sorted(drain.result.unconfirmed)) == ((), web.names)
    assert why in drain.result.text


@pytest.mark.parametrize("quorum", [None, QUORUM])
def test_a_list_of_members_that_hangs_is_unconfirmed_before_the_drain_times_out(
    web, outside, quorum
):
    web.load(outside.plugin(quorum=quorum), on=web.names if quorum else "n1")
    web.run(15)
    outside.takes = 1000
    with web.errors_allowed():
        drain = Drain(web, outside, "n2")
        web.run(61)
        outside.takes = 0
        web.run(5)
    assert drain.has_succeeded
    assert drain.result.confirmed == ()
    assert "update() has not ended within 54 s" in drain.result.unconfirmed[outside.caller]


@pytest.mark.parametrize(
    ("options", "instance", "timeout"),
    [({"service": "web"}, "web", 60), ({}, "", 60), ({}, "web", 50)],
    ids=["with a service", "the whole member", "a shorter drain"],
)
def test_other_drains_fail_if_the_function_hangs(web, outside, options, instance, timeout):
    web.load(outside.plugin(**options))
    outside.takes = 1000
    with web.errors_allowed():
        drain = Drain(web, outside, "n2", instance, timeout=timeout)
        web.run(61)
        outside.takes = 0
        web.run(5)
    assert isinstance(drain.result, DrainIncomplete)


def test_a_call_that_ends_just_in_time_leaves_no_failure_behind(web, outside):
    step = web.load(outside.plugin()).step
    outside.takes = 57
    step.refresh()
    web.run(58)
    outside.takes = 3
    drain = Drain(web, outside, "n2")
    web.run(10)
    assert (drain.result.confirmed, drain.result.unconfirmed) == (("n1",), {})


@pytest.mark.parametrize("quorum", [None, QUORUM])
@pytest.mark.parametrize("was_removed", [False, True])
def test_the_drain_of_a_critical_instance_waits_only_if_the_outside_may_have_it(
    web, outside, quorum, was_removed
):
    mirrors = web.load(outside.plugin(service="web", quorum=quorum), on=web.names)
    web.run(15)
    with web.errors_allowed():
        outside.error = None if was_removed else OSError("503")
        web.set_service("n2", "web", "critical")
        outside.error = OSError("503")
        for each in mirrors:
            each.step.refresh()
        drain = Drain(web, outside, "n2")
        web.run(15)
    outside.error = None
    assert drain.has_succeeded is was_removed


class Inventory:
    """Cannot start on n2."""

    def __init__(self, agent):
        self.agent = agent
        keep_in_step(agent, len, quorum=QUORUM)

    @hookimpl
    def start(self):
        if self.agent.name == "n2":
            raise OSError("the database refuses")


@pytest.mark.parametrize("instance", ["web", ""])
def test_a_list_of_members_that_cannot_start_holds_up_no_drain_of_an_instance(
    web, outside, instance
):
    with web.errors_allowed():
        web.load(Inventory, on=web.names)
        web.run(15)
        drain = Drain(web, outside, "n3", instance)
        web.run(15)
    assert drain.has_succeeded is bool(instance)
    if instance:
        assert drain.result.unconfirmed == {"n2": "plugin inventory cannot start"}


def test_the_holder_blames_no_table_for_a_failed_start(web):
    with web.errors_allowed():
        web.load(Inventory, on=web.names)
        web.run(60)
    [problem] = [
        it
        for name in ("n1", "n3")
        for it in agent_of(web, name).problems()
        if it.kind == "settings"
    ]
    assert problem.cause.endswith("n2 cannot take over, because the plugin does not run there")
    assert "serfctl status on n2 shows a failed start" in problem.remedy
    assert "table" not in problem.remedy


# One holder.


@pytest.fixture
def held(web, outside, request):
    own_process = getattr(request, "param", False)
    web.load(outside.plugin(service="web", quorum=QUORUM), on=web.names, own_process=own_process)
    web.run(30)
    return web


HELD_IN_BOTH = pytest.mark.parametrize("held", [False, True], indirect=True)


@HELD_IN_BOTH
def test_only_the_holder_calls_and_serfctl_owner_lists_it(held, outside):
    holder = outside.caller
    outside.calls.clear()
    held.set_service("n2", "web", "critical")
    held.run(100)
    assert {caller for _, caller, _ in outside.calls} == {holder}
    assert {each.step.holder for each in held.plugin("mirror", on=held.names)} == {holder}
    listed = []
    agent_of(held, "n1").resources.survey().addCallback(lambda it: listed.extend(it.resources))
    held.run(3)
    assert [(each.plugin, each.name, each.holder) for each in listed] == [("mirror", "web", holder)]


@HELD_IN_BOTH
@pytest.mark.parametrize("end", ["fail", "leave"])
def test_another_member_takes_over_and_removes_the_holder(held, outside, end):
    getattr(held, end)(outside.caller)
    assert outside.names == held.names


def test_losing_the_lease_cancels_the_call_and_ends_its_problem(held, outside):
    holder = outside.caller
    outside.error = OSError("503")
    with held.errors_allowed():
        held.plugin("mirror", on=holder).step.refresh()
        held.settle()
    assert problems(held, holder)
    outside.error, outside.takes = None, 40
    held.run(2)
    assert outside.running
    with held.partition(holder):
        assert outside.names == others(held, holder)
        assert (outside.cancelled, outside.overlaps, problems(held, holder)) == (1, 0, [])


@HELD_IN_BOTH
@pytest.mark.parametrize("instance", ["web", ""])
@pytest.mark.parametrize("of_holder", [False, True])
def test_a_drain_on_any_member_waits_for_the_holders_call(held, outside, instance, of_holder):
    name = outside.caller if of_holder else others(held, outside.caller)[0]
    outside.takes = 8
    drain = Drain(held, outside, name, instance)
    held.run(30)
    assert (drain.has_succeeded, drain.names) == (True, others(held, name))
    assert outside.overlaps == 0


def test_a_drain_waits_across_a_move_during_an_outage(held, outside):
    drained, successor = others(held, outside.caller)
    outside.error = OSError("503")
    with held.errors_allowed():
        drain = Drain(held, outside, drained)
        held.run(5)
        agent_of(held, successor).resources.move("web", successor)
        held.run(12)
    assert (outside.caller, drain.result) == (successor, None)
    outside.error = None
    held.run(20)
    assert (drain.has_succeeded, drain.names) == (True, others(held, drained))


@HELD_IN_BOTH
@pytest.mark.parametrize("has_own_reader", [False, True])
def test_a_drain_outlasts_the_crash_of_a_holder_that_has_no_other_work(
    held, outside, has_own_reader
):
    drained, staying = others(held, holder := outside.caller)
    if has_own_reader:
        agent_of(held, holder).add_reader(lambda _: Deferred())
    outside.takes = 6
    drain = Drain(held, outside, drained)
    held.run(2)
    outside.running.clear()
    held.fail(holder)
    held.run(60)
    assert drain.has_succeeded is not has_own_reader
    assert holder not in outside.names
    assert {staying, drained}.intersection(drain.names) == {staying}


def test_the_holder_confirms_no_change_that_it_has_not_seen(held, outside):
    asker = held.plugin("mirror", on=others(held, outside.caller)[0]).agent
    question, answers = ["n2", "web", True, crc32(b"False"), 0, 0], []
    for health in "passing", "maint":
        held.set_service("n2", "web", health)
        asked = asker.ask(outside.caller, Topic("in-step web", list, list), question)
        asked.addCallback(answers.append)
        held.run(1)
    assert [why for why, *_ in answers] == ["the change has not reached it", ""]


def test_members_that_are_no_voters_find_the_holder_for_a_drain(serf_cluster, outside):
    cluster = serf_cluster(8)
    cluster.load(outside.plugin(quorum=2), on=cluster.names)
    cluster.run(30)
    assert "" in [each.step.holder for each in cluster.plugin(on=cluster.names)]
    outside.takes = 5
    drain = Drain(cluster, outside, holder := outside.caller, "")
    cluster.run(30)
    assert (drain.has_succeeded, drain.names) == (True, others(cluster, holder))


def test_it_is_an_outage_if_no_member_that_can_hold_has_the_plugin(web, outside):
    web.update_tags("n2", role="dns")
    mirror = outside.plugin(quorum=1, holder_tags={"role": "dns"})
    web.load(mirror)
    web.run(35)
    assert problems(web, kind="owner") == [
        "mirror members has no holder: the plugin runs on none of its voters n2"
    ]
    web.load(mirror, on="n2")
    web.run(35)
    assert (outside.caller, problems(web, kind="owner")) == ("n2", [])


# Giving up.


def giving_up(cluster, outside, quorum=QUORUM, after=20, **options):
    mirror = outside.plugin(service="web", quorum=quorum, give_up_after=after, timeout=5)
    cluster.load(mirror, on=cluster.names, **options)
    cluster.run(30)
    assert failing(cluster) == []
    del outside.calls[:-1]
    return outside.caller


def failing(cluster):
    return [name for name in cluster.names if problems(cluster, name)]


def test_by_default_a_holder_whose_calls_fail_gives_up_after_a_minute(held, outside):
    outside.unreachable_from = {holder := outside.caller}
    with held.errors_allowed():
        held.run(200)
    assert outside.caller != holder


def test_with_give_up_after_0_the_holder_stays_and_its_remedy_names_that(web, outside):
    holder = giving_up(web, outside, after=0)
    outside.unreachable_from = {holder}
    with web.errors_allowed():
        web.run(150)
    [problem] = agent_of(web, holder).problems()
    assert (outside.caller, "`give_up_after`" in problem.remedy) == (holder, True)


@pytest.mark.parametrize(
    ("quorum", "own_process"),
    [(QUORUM, False), (0, False), pytest.param(QUORUM, True, marks=pytest.mark.series)],
)
def test_a_holder_whose_calls_fail_hands_over_for_good(web, outside, quorum, own_process):
    outside.unreachable_from = {first := giving_up(web, outside, quorum, own_process=own_process)}
    with web.errors_allowed():
        drain = Drain(web, outside, drained := others(web, first)[0])
        web.run(19)
        assert (outside.caller, drain.result, failing(web)) == (first, None, [first])
        web.run(7)
    assert (drain.has_succeeded, drain.names, failing(web)) == (True, others(web, drained), [])
    # The tag unfit-web would move an address that is named web too.
    assert not [tag for tag in agent_of(web, first).tags if tag.startswith("unfit")]
    second, calls = outside.caller, len(outside.calls)
    web.run(130)
    assert ({caller for _, caller, _ in outside.calls[calls:]}, outside.overlaps) == ({second}, 0)
    outside.unreachable_from.clear()


def test_two_members_whose_calls_fail_do_not_keep_the_third_from_its_turn(web, outside):
    outside.unreachable_from = {giving_up(web, outside, after=70)}
    with web.errors_allowed():
        web.set_service("n2", "web", "critical")
        web.run(75)
        outside.unreachable_from.add(outside.caller)
        web.set_service("n2", "web")
        web.run(75)
    assert (len(outside.unreachable_from), outside.names, failing(web)) == (2, web.names, [])
    outside.unreachable_from.clear()


def test_retry_later_and_an_empty_list_are_no_reasons_to_give_up(web, outside):
    holder, outside.error = giving_up(web, outside), RetryLater(5)
    web.run(120)
    with web.errors_allowed():
        outside.error = OSError("503")
        for name in web.names:
            web.set_service(name, "web", "critical")
        web.run(120)
    assert "leaving it to another member" not in web.log
    assert {caller for _, caller, _ in outside.calls} == {holder}


@pytest.mark.parametrize("quorum", [QUORUM, pytest.param(0, marks=pytest.mark.series)])
@pytest.mark.parametrize(
    "back_for", ["all", "n1", *(pytest.param(it, marks=pytest.mark.series) for it in ("n2", "n3"))]
)
def test_an_outage_for_all_is_told_once_and_ends_when_any_member_gets_through(
    web, outside, quorum, back_for
):
    giving_up(web, outside, quorum)
    outside.unreachable_from = set(web.names)
    with web.errors_allowed():
        web.set_service("n2", "web", "critical")
        web.run(90)
        told, calls = lines(web, "INFO", "WARNING", "ERROR"), len(outside.calls)
        for _ in range(100):
            web.run(2)
            assert failing(web) == web.names
        assert lines(web, "INFO", "WARNING", "ERROR") == told
        assert len(outside.calls) - calls < 25
        outside.unreachable_from -= set(web.names) if back_for == "all" else {back_for}
        web.run(35 if back_for == "all" else 130)
    assert (outside.names, failing(web), outside.overlaps) == (["n1", "n3"], [], 0)
    assert len(lines(web, "WARNING", "ERROR")) == 3
    outside.unreachable_from.clear()


def test_a_new_holder_that_refuses_its_list_shows_no_recovery(web, outside):
    first = giving_up(web, outside)
    outside.error = OSError("503")
    with web.errors_allowed():
        web.set_service("n2", "web", "critical")
        while outside.caller == first:
            web.run(1)
        for name in web.names:
            web.set_service(name, "web", "critical")
        web.run(30)
        assert any("503" in cause for cause in problems(web, first))
        outside.error = None
        web.set_service("n2", "web")
        web.run(40)
    assert failing(web) == []


# Arguments.


def generator(listed):
    yield listed


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"function": None}, "pass it without calling"),
        ({"function": lambda: None}, "expected one argument"),
        ({"function": generator}, "contains yield"),
        ({"service": ["web"]}, "service is ['web']"),
        ({"tags": "role=web"}, "tags is 'role=web'"),
        ({"tags": {"port": 80}}, "tags is {'port': 80}"),
        ({"tags": {"role": "("}}, "the pattern of 'role'"),
        ({"interval": "60s"}, "expected a number of seconds"),
        ({"interval": 0}, "interval is 0 s"),
        ({"timeout": float("nan")}, "timeout is nan s"),
        ({"while_isolated": "no"}, "expected True or False"),
        ({"allow_empty": "no"}, "expected True or False"),
        ({"quorum": True}, "quorum is True"),
        ({"quorum": "majority"}, "like 'majority of 5'"),
        ({"holder_tags": {"role": "dns"}}, "needs a quorum"),
        ({"give_up_after": 60}, "give_up_after needs a quorum"),
        ({"give_up_after": -1, "quorum": 0}, "give_up_after is -1 s"),
        ({"give_up_after": "1m", "quorum": 0}, "expected a number of seconds"),
        ({"all_members": True, "service": "web"}, "all_members excludes service"),
        ({"name": "a\nb"}, "expected printable text"),
    ],
)
def test_an_invalid_argument_is_named(serf_cluster, options, message):
    with pytest.raises(ConfigError, match=re.escape(message)):
        serf_cluster(1).load(plain(**{"function": len, **options}))


TYPED = """\
from serfd.events import Instance, Member
from serfd.features.failover.in_step import keep_in_step
def instances(listed: list[Instance]) -> None: ...
async def members(listed: list[Member]) -> None: ...
keep_in_step(None, instances, service=input(), quorum=2, give_up_after=60)
keep_in_step(None, members, all_members=True, tags={"role": "db"})
keep_in_step(None, instances)
keep_in_step(None, members, service="web")
"""


def test_mypy_tells_a_function_for_instances_from_one_for_members(tmp_path):
    (typed := tmp_path / "typed.py").write_text(TYPED)
    files = [typed, "serfd/features/failover/in_step.py", "serfd/events.py"]
    done = subprocess.run(
        [sys.executable, "-m", "mypy", "--config-file=", "--follow-imports=skip",
         f"--cache-dir={tmp_path}", *files],
        cwd=Path(__file__).parents[3], capture_output=True, text=True,
    )  # fmt: skip
    assert re.findall(r"typed.py:(\d+): error", done.stdout) == ["7", "8"], (
        done.stdout + done.stderr
    )


def test_two_functions_need_two_names(serf_cluster):
    agent, seen = agent_of(cluster := serf_cluster(1), "n1"), []
    keep_in_step(agent, seen.append)
    with pytest.raises(ValueError, match="pass another name"):
        keep_in_step(agent, seen.append)
    keep_in_step(agent, seen.append, name="again")
    cluster.settle()
    assert len(seen) == 2


# Reloads.


@HELD_IN_BOTH
def test_replacing_the_plugin_on_the_holder_cancels_its_call_and_leaves_one_caller(held, outside):
    holder, mirror = outside.caller, held.plugin("mirror", on=outside.caller)
    own_process = held.stats("mirror", on=holder).own_process
    outside.takes = 20
    drain = Drain(held, outside, drained := others(held, holder)[0])
    held.run(2)
    outside.takes = 0
    held.reload("mirror", on=holder, own_process=own_process, hook_timeout="7s")
    held.run(5)
    assert held.plugin("mirror", on=holder) is not mirror
    assert (outside.cancelled, outside.overlaps) == (1, 0)
    assert (drain.has_succeeded, drain.names) == (True, others(held, drained))
