"""The daemon of a simulated node: its clock, its commands, threads and programs."""

import sys
from collections.abc import Sequence
from typing import Any

import pytest
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.task import LoopingCall, deferLater

from serfd.base.errors import CommandError, JoinFailed
from serfd.config.durations import Seconds
from serfd.config.settings import Config
from serfd.events import Event, MemberEvent, Query, QueryAnswer, Status, UserEvent
from serfd.protocol.serf.query_values import QueryParams
from serfd.sim.cluster import Cluster
from serfd.system.subprocesses.process import ProcessResult
from serfd.testing.virtual_daemon import VirtualDaemon
from serfd.testing.virtual_machine import VirtualMachine
from serfd.testing.virtual_reactor import VirtualReactor


@pytest.fixture
def cluster() -> Cluster:
    return Cluster(3, 1, config=Config(enable_compression=False), first=1)


@pytest.fixture
def reactor(cluster: Cluster) -> VirtualReactor:
    return VirtualReactor(cluster)


@pytest.fixture
def daemon(cluster: Cluster) -> VirtualDaemon:
    return VirtualDaemon(VirtualMachine(cluster, cluster.processes["n1"]), cluster.config)


def result_of(deferred: Deferred[Any]) -> Any:
    """Return the result of a Deferred that has fired, or the exception of its failure."""
    results: list[Any] = []
    deferred.addBoth(results.append)
    (result,) = results
    return getattr(result, "value", result)


# The clock


def test_calls_are_made_in_virtual_time_and_in_order(
    cluster: Cluster, reactor: VirtualReactor
) -> None:
    started_at = reactor.seconds()
    calls: list[str] = []
    reactor.callLater(2, calls.append, "b")
    reactor.callLater(1, calls.append, "a")
    reactor.callLater(2, lambda *, word: calls.append(word), word="c")
    cluster.pass_time(1.5)
    assert calls == ["a"]
    cluster.pass_time(1.5)
    assert calls == ["a", "b", "c"]
    assert reactor.seconds() == started_at + 3
    assert reactor.getDelayedCalls() == ()


def test_a_call_can_be_cancelled_delayed_and_reset(
    cluster: Cluster, reactor: VirtualReactor
) -> None:
    calls: list[str] = []
    cancelled, delayed, moved = (
        reactor.callLater(2, calls.append, name) for name in ("cancelled", "delayed", "moved")
    )
    assert len(reactor.getDelayedCalls()) == 3
    cancelled.cancel()
    delayed.delay(2)
    moved.reset(1)
    cluster.pass_time(1)
    assert calls == ["moved"]
    cluster.pass_time(2.5)
    assert calls == ["moved"]
    cluster.pass_time(1)
    assert calls == ["moved", "delayed"]


def test_looping_calls_and_deferred_calls_of_twisted_work(
    cluster: Cluster, reactor: VirtualReactor
) -> None:
    ticks: list[float] = []
    loop = LoopingCall(lambda: ticks.append(reactor.seconds()))
    loop.clock = reactor
    loop.start(1, now=False)
    waiting = deferLater(reactor, 3, lambda: "done")
    cluster.pass_time(3.5)
    loop.stop()
    cluster.pass_time(3)
    assert len(ticks) == 3
    assert result_of(waiting) == "done"


def test_calls_that_become_due_while_it_is_held_are_made_afterwards_in_order(
    cluster: Cluster, reactor: VirtualReactor
) -> None:
    calls: list[str] = []
    reactor.hold()
    for name in "ab":
        reactor.callLater(1, calls.append, name)
    cancelled = reactor.callLater(1, calls.append, "c")
    cluster.pass_time(2)
    cancelled.cancel()
    assert calls == []
    reactor.release()
    assert calls == ["a", "b"]


def test_an_exception_of_a_call_is_raised_where_time_passes(
    cluster: Cluster, reactor: VirtualReactor
) -> None:
    reactor.callLater(1, int, "x")
    with pytest.raises(ValueError, match="invalid literal"):
        cluster.pass_time(2)


def test_everything_else_of_a_reactor_is_refused_with_a_reason(reactor: VirtualReactor) -> None:
    with pytest.raises(AttributeError, match=r"agent\.reactor\.listenTCP .*agent\.in_thread"):
        reactor.listenTCP(80, None)


# The node


def test_the_agent_gets_past_and_current_events(cluster: Cluster, daemon: VirtualDaemon) -> None:
    heard: list[Event] = []
    daemon.agent.subscribe(heard.append)
    cluster.update_tags("n2", {"role": "db"})
    cluster.pass_time(1)
    assert [(type(event), event.name) for event in heard] == [(MemberEvent, "member-update")]
    late = VirtualDaemon(VirtualMachine(cluster, cluster.processes["n3"]), cluster.config)
    assert late.agent.members() == cluster.processes["n3"].node.members()


def test_commands_are_those_of_the_node(cluster: Cluster, daemon: VirtualDaemon) -> None:
    sent = daemon.agent.user_event("deploy", b"1", coalesce=False)
    tagged = daemon.agent.update_tags({"role": "web"})
    cluster.pass_time(1)
    assert result_of(sent) is None
    assert result_of(tagged) is None
    member = cluster.processes["n2"].node.member("n1")
    assert member is not None
    assert member.tags == {"role": "web"}
    heard = [event.name for _, event in cluster.processes["n2"].events]
    assert "deploy" in heard


def test_a_command_that_the_node_refuses_fails(cluster: Cluster, daemon: VirtualDaemon) -> None:
    refused = daemon.agent.user_event("deploy", b"x" * 10_000)
    cluster.pass_time(1)
    assert isinstance(result_of(refused), CommandError)


def test_a_query_gets_each_answer_when_it_arrives(cluster: Cluster, daemon: VirtualDaemon) -> None:
    answers: list[QueryAnswer] = []

    def respond(event: Event) -> None:
        if isinstance(event, Query) and event.name == "load":
            cluster.respond("n2", event, b"0.5")

    cluster.processes["n2"].listeners.append(respond)
    done = daemon.agent.query("load", answered=answers.append)
    cluster.pass_time(0.2)
    assert [(each.sender, each.payload) for each in answers if not each.is_ack] == [("n2", b"0.5")]
    assert not done.called
    cluster.pass_time(10)
    assert result_of(done).responses == 1


def test_the_agent_joins_by_names_of_nodes(cluster: Cluster, daemon: VirtualDaemon) -> None:
    cluster.start("n4")
    lonely = VirtualDaemon(VirtualMachine(cluster, cluster.processes["n4"]), cluster.config)
    joined = lonely.agent.join(["n1", "10.0.0.2", "[fd00::3]"])
    unknown = lonely.agent.join(["nobody"])
    cluster.pass_time(1)
    assert result_of(joined) == 3
    assert isinstance(result_of(unknown), JoinFailed)
    assert {member.status for member in daemon.agent.members()} == {Status.ALIVE}


def test_after_the_end_nothing_is_called_and_waiting_commands_fail(
    cluster: Cluster, daemon: VirtualDaemon
) -> None:
    calls: list[object] = []
    daemon.agent.subscribe(calls.append)
    daemon.reactor.callLater(1, calls.append, "later")
    waiting = daemon.agent.leave()
    daemon.end()
    cluster.kill("n1")
    cluster.pass_time(10)
    assert calls == []
    assert str(result_of(waiting)) == "the agent is shutting down"
    assert str(result_of(daemon.agent.leave())) == "the agent is shutting down"


# Threads and programs


def later_result_of(cluster: Cluster, deferred: Deferred[Any]) -> Any:
    assert not deferred.called
    cluster.pass_time(0)
    return result_of(deferred)


def test_a_thread_answers_in_a_later_iteration(cluster: Cluster, daemon: VirtualDaemon) -> None:
    assert later_result_of(cluster, daemon.agent.in_thread(int, "7")) == 7
    assert isinstance(later_result_of(cluster, daemon.agent.in_thread(int, "x")), ValueError)


def test_a_thread_answers_while_the_reactor_is_held(cluster, daemon) -> None:
    daemon.reactor.hold()
    assert later_result_of(cluster, daemon.agent.in_thread(int, "7")) == 7


def run(
    daemon: VirtualDaemon, argv: Sequence[str], *, timeout: float = 60.0, **more: Any
) -> Deferred[ProcessResult]:
    return daemon.agent.run(argv, env={}, timeout=Seconds(timeout), output_max=100, **more)


def test_a_program_really_runs_and_virtual_time_stands_still(
    cluster: Cluster, daemon: VirtualDaemon
) -> None:
    started_at = cluster.now
    program = "import sys; print(sys.stdin.read()[::-1]); sys.exit(3)"
    done = later_result_of(cluster, run(daemon, [sys.executable, "-c", program], stdin=b"abc"))
    assert (done.status, done.stdout, done.stderr, done.timed_out) == (3, b"cba\n", b"", False)
    assert cluster.now == started_at


def test_the_timeout_of_a_program_is_in_real_time(cluster: Cluster, daemon: VirtualDaemon) -> None:
    done = later_result_of(cluster, run(daemon, ["sleep", "600"], timeout=0.1))
    assert done.timed_out
    assert done.status < 0
    assert done.seconds < 60


def test_a_cancelled_query_ends_and_any_other_cancelled_command_finishes(
    cluster: Cluster, daemon: VirtualDaemon
) -> None:
    answers: list[QueryAnswer] = []
    params = QueryParams(timeout=3600)
    query = daemon.agent.query("load", answered=answers.append, params=params)
    cluster.pass_time(1)
    assert [issued.command.what for issued in cluster.unfinished] == ["query load"]
    query.cancel()
    assert isinstance(result_of(query), CancelledError)
    assert not cluster.unfinished
    event = daemon.agent.user_event("deploy", coalesce=False)
    event.cancel()
    assert isinstance(result_of(event), CancelledError)
    cluster.pass_time(1)
    assert not cluster.unfinished
    assert any(isinstance(each, UserEvent) for _, each in cluster.processes["n2"].events)
