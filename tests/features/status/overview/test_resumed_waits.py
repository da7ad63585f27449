"""A wait that goes on after a restart of its daemon keeps what it has seen."""

import pytest

from serfd.agent.event_outcomes import OutcomeState, PluginOutcome
from serfd.features.status.overview import outcome_memo
from serfd.features.status.overview.outcome_memo import MEMO_SIZE_MAX, Memo
from tests.features.status.overview.jobs import hooks, start

__all__ = ["hooks", "start"]


def interrupted(client, **options):
    """Return a wait that n1 has served for two seconds."""
    wait = client.begin(**options)
    client.pass_time(2)
    wait.over.addErrback(lambda _: None).cancel()
    return wait


def resume(client, hooks, wait, *, wiped=None):
    """Restart n1, and finish the wait. The member `wiped` has lost the plugin and its results."""
    hooks.slow.clear()
    client.pass_time(1)
    if wiped:
        client.cluster.unload("job", on=wiped)
        client.cluster.restart(wiped)
    client.cluster.restart("n1")
    return client.wait(resumes=wait)


@pytest.mark.parametrize("member", ["n1", "n2"])
def test_a_failure_stays_although_its_plugin_is_gone(start, hooks, member):
    hooks.broken, hooks.slow = {member}, {"n3"}
    client = start(durable=False)
    resumed = resume(client, hooks, interrupted(client), wiped=member)
    assert (resumed.result, resumed.states[member]) == ("failed", "failed")
    assert "disk is full" in resumed.detail(member)
    client.cluster.restart("n1")
    assert client.wait(resumes=resumed).result == "failed"


def test_a_run_that_has_disappeared_is_no_success(start, hooks):
    hooks.slow = {"n2"}
    client = start(durable=False)
    resumed = resume(client, hooks, interrupted(client), wiped="n2")
    assert (resumed.result, resumed.states["n2"]) == ("unknown", "unknown")


@pytest.mark.parametrize(("room", "result"), [(MEMO_SIZE_MAX, "succeeded"), (10, "unknown")])
def test_runs_that_end_meanwhile_succeed_if_the_memo_is_whole(
    start, hooks, monkeypatch, room, result
):
    monkeypatch.setattr(outcome_memo, "MEMO_SIZE_MAX", room)
    hooks.slow = {"n2", "n3"}
    client = start()
    assert resume(client, hooks, interrupted(client)).result == result


def test_the_memo_is_sent_only_when_it_changes(start, hooks):
    hooks.slow = {"n2"}
    wait = start().wait(timeout=30)
    assert 0 < sum("Seen" in record for record in wait.records) < 5 < len(wait.records)


def test_a_memo_has_no_output_and_keeps_any_name():
    failure = PluginOutcome("job", OutcomeState.FAILED, "exit status 3", full_error="secret")
    text = Memo.of([("n\udcff", failure)]).as_text()
    assert "secret" not in text
    public = PluginOutcome("job", OutcomeState.FAILED, "exit status 3")
    assert Memo.from_text(text) == Memo([(public, ["n\udcff"])], is_whole=True)


@pytest.mark.parametrize(("size", "is_whole"), [(5_000, True), (20_000, False)])
def test_the_memo_of_a_large_cluster_is_bounded_and_has_the_failure(size, is_whole):
    running = PluginOutcome("job", OutcomeState.RUNNING)
    failed = PluginOutcome("job", OutcomeState.FAILED)
    seen = [(f"web{number}.rack.example.org", running) for number in range(size)]
    memo = Memo.of([*seen, ("last", failed)])
    assert (memo.is_whole, memo.outcomes[0]) == (is_whole, (failed, ["last"]))
    assert len(memo.as_text()) < MEMO_SIZE_MAX + 100


@pytest.mark.parametrize("text", ["{", "[]", "\udcff", "[" * 100_000], ids=range(4))
def test_an_unreadable_memo_is_not_whole(text):
    assert not Memo.from_text(text).is_whole
