"""Deploys are remembered: their records, missed deploys, and `converge`."""

import json
from itertools import permutations

import pytest
from msgspec.structs import replace

from plugins.runner.deploys import exchange
from plugins.runner.deploys.catch_up import CatchUp
from plugins.runner.deploys.deploy_store import LATEST_KEPT
from plugins.runner.deploys.exchange import EXCHANGE_INTERVAL, RecordExchange
from plugins.runner.deploys.records import EXPECTED, Entry, StoredDeploy
from plugins.runner.deploys.steps import Step
from plugins.runner.deploys.withdrawals import Withdrawals
from plugins.runner.jobs import Job
from plugins.runner.timing import HOLD_TIME
from serfd.ctl.commands.deploys import deploys_text
from serfd.ctl.commands.run import request
from serfd.ctl.deploy_progress import Deploy
from serfd.hooks import Agent, CommandError
from serfd.testing.virtual_machine import VirtualAgent
from tests.plugins.runner.recording_site import PASSWORD, SECRET, Site


@pytest.fixture
def site(serf_cluster):
    return lambda webs=3, **job: Site(serf_cluster(webs + 1), **job)


# The record


def test_copies_of_a_record_merge_to_the_same_in_any_order():
    base = StoredDeploy(
        id="0" * 16, job="j", service="web", time=9, parts={"a": EXPECTED, "b": EXPECTED}
    )
    done = Entry(step=Step.DONE, count=5)
    copies = [
        base.with_parts({"a": done, "b": Entry(step=Step.FAILED, text="it has failed")}),
        base.with_parts({"b": Entry(step=Step.RUNNING, count=7)}).with_author("ada on n1"),
        replace(base, time=5).with_parts({"b": done}).with_author("n1"),
        base.with_parts({"only expected there": EXPECTED}),
    ]
    for order in permutations(copies):
        merged = base
        for each in order * 2:
            merged = merged.merged(each)
        assert (merged.time, merged.author, merged.result) == (5, "ada on n1", "succeeded")
        assert merged.parts == {"a": done, "b": done}


@pytest.mark.parametrize(
    ("keys", "error"),
    [
        ({"converge": True}, "converge needs drain"),
        ({"drain": "web", "converge_retry": True}, "converge_retry needs converge"),
        ({"version": "1"}, "version needs drain"),
        ({"drain": "web", "version": "{tag}"}, "no pattern for 'tag'"),
        ({"drain": "web", "converge": True, "unsigned": True}, "excludes unsigned"),
        ({"drain": "web", "converge": True, "every": 60}, "excludes unsigned, every"),
    ],
)
def test_invalid_keys_are_rejected(keys, error):
    with pytest.raises(ValueError, match=error):
        Job(command=("true",), **keys)


@pytest.mark.slow
def test_any_member_lists_versions_and_deploys_without_the_other_arguments(site):
    site = site(converge=True)
    site.miss("n4")
    listing = site.listing()
    (web,) = listing.services
    assert [(it.version, it.result, it.left_out) for it in web.deploys] == [
        ("v2", "succeeded", ["n4"]),
        ("v1", "succeeded", []),
    ]
    assert (list(web.versions), listing.unknown) == (["n2", "n3"], ["n4"])
    found = site.http("GET", "/v1/cluster/deploys")
    text = deploys_text(found)
    assert f"  n3  v2  {web.deploys[0].id}\n" in text
    assert "succeeded; n4 left out\n" in text
    assert "Not known: the versions on n4" in text
    assert PASSWORD not in json.dumps(found) + site.cluster.log


@pytest.mark.slow
def test_only_the_latest_records_and_the_last_success_are_kept(site):
    site = site(2)
    site.deploy(1)
    site.broken = {("n2", 2)}
    for _ in range(LATEST_KEPT + 1):
        site.deploy(2, seconds=8)
    site.cluster.run(2 * EXCHANGE_INTERVAL)
    results = [it.result for it in site.listing().services[0].deploys]
    assert results == ["failed"] * LATEST_KEPT + ["succeeded"]


@pytest.mark.slow
def test_a_second_deployer_is_told_who_deploys_what(site):
    site = site()
    payload = site.deploy(1, seconds=1)
    site.cluster.user_event("run-progress", Deploy(payload, SECRET).naming("ada on laptop"))
    answers = site.cluster.query("run", site.request(2), timeout=10)
    assert json.loads(answers["n3"])["error"].endswith(": version v1 by ada on laptop")


@pytest.mark.slow
def test_the_member_that_was_asked_over_http_gives_the_result_on_all(site):
    site = site()
    runner, site.broken = site.cluster.plugin("runner", on="n2"), {("n3", 1)}
    posted = site.agent("n2").as_task(runner._pass_on(site.request(1), "ci"))
    with site.cluster.errors_allowed():
        site.cluster.run(25)
    found = site.agent("n2").as_task(
        runner._result(json.loads(posted.result.body)["id"], with_output=True)
    )
    site.cluster.run(1)
    found = json.loads(found.result.body)
    deploy = found["deploy"]
    assert (found["exit"], deploy["result"], deploy["author"]) == (0, "failed", "ci on n2")
    steps = {name: it["step"] for name, it in deploy["members"].items()}
    assert steps == {"n2": "done", "n3": "failed", "n4": "skipped"}


@pytest.mark.slow
def test_a_deploy_whose_last_member_dies_ends_as_failed(site):
    site = site(2)
    site.deploy(1, seconds=0)
    while len(site.runs) < 2:
        site.cluster.run(0.5)
    site.cluster.fail("n3")
    site.cluster.run(10)
    (deploy,) = site.listing().services[0].deploys
    assert (deploy.result, deploy.members["n3"].text) == ("failed", "it has failed or left")


# A missed deploy


@pytest.mark.slow
def test_a_missed_deploy_is_a_problem_until_the_member_has_caught_up(site):
    site = site()
    site.miss("n4")
    site.cluster.restart("n4")
    site.cluster.run(5)
    (problem,) = site.problems("n4")
    assert "web has missed deploy" in problem.cause
    assert problem.cause.endswith("of version v2 (job deploy), and has version v1")
    assert (site.runs, site.problems("n2"), site.states()["n4"]) == ([], [], ("v1", "behind"))
    site.cluster.user_event("run", request("restart", {}, SECRET), coalesce=False)
    site.cluster.run(30)
    assert site.problems("n4") == [problem], "a rolling restart installs nothing"
    site.deploy(2)
    assert site.problems("n4") == []


# converge


@pytest.mark.slow
def test_a_member_that_was_down_catches_up_and_never_serves_the_old_version(site):
    site = site(converge=True)
    site.miss("n4")
    seen = set()
    site.agent("n1").follow_services(lambda _: seen.update(site.served().values()))
    site.cluster.restart("n4")
    site.cluster.run(15)
    assert (site.runs, seen) == ([("n4", 2)], {2})
    assert (site.served(), site.problems("n4")) == (dict.fromkeys(site.webs, 2), [])
    site.cluster.run(2 * EXCHANGE_INTERVAL)
    assert site.listing().services[0].deploys[0].catch_ups["n4"].step == "done"


@pytest.mark.slow
def test_a_runner_that_cannot_start_leaves_no_hold_behind(site):
    site = site(converge=True)
    site.deploy(1)
    requests = site.cluster.plugin("runner", on="n4")._agent.state_dir / "requests.json"
    site.cluster.fail("n4")
    requests.write_text("damaged")
    with site.cluster.errors_allowed():
        site.cluster.restart("n4")
        site.cluster.run(2 * HOLD_TIME)
    assert "is damaged" in site.cluster.log
    assert site.served() == dict.fromkeys(site.webs, 1)


@pytest.mark.slow
@pytest.mark.parametrize("crashes", [False, True])
def test_a_restart_of_serfd_runs_nothing(site, crashes):
    site = site(converge=True)
    site.miss()
    changes = []
    site.agent("n3").registry.follow_withdrawals(lambda: changes.append(1))
    site.cluster.reload("runner", on="n3", secret=SECRET, jobs={"deploy": site.jobs["deploy"]})
    assert changes == []
    for name in site.webs:
        if crashes:
            site.cluster.fail(name)
        site.cluster.restart(name)
    site.cluster.run(15)
    assert (site.runs, site.served()) == ([], dict.fromkeys(site.webs, 2))


@pytest.mark.slow
def test_a_new_member_installs_the_last_successful_deploy(site):
    site = site(converge=True)
    site.miss()
    site.cluster.join("n5")
    site.set_up("n5")
    site.cluster.run(15)
    assert (site.runs, site.served()["n5"]) == ([("n5", 2)], 2)


@pytest.mark.slow
def test_records_with_another_secret_run_nothing_and_are_a_problem(site):
    site = site(converge=True)
    site.miss()
    site.cluster.join("n5")
    site.set_up("n5", secret=SECRET.upper())
    site.cluster.run(15)
    (problem,) = site.problems("n5")
    assert (site.runs, "its signature is wrong" in problem.cause) == ([], True)


@pytest.mark.slow
def test_a_stored_request_that_was_altered_runs_nothing(site):
    site = site(converge=True)
    site.miss("n4")
    for name in "n2", "n3":
        store = site.cluster.plugin("runner", on=name)._store
        wanted = store.wanted("web")
        store.put(replace(wanted, request=wanted.request.replace('"2"', '"6"')))
    site.cluster.restart("n4")
    site.cluster.run(15)
    assert (site.runs, "signature is wrong" in site.problems("n4")[0].remedy) == ([], True)


@pytest.mark.slow
def test_the_members_that_a_failed_deploy_has_changed_go_back_one_at_a_time(site):
    site = site(4, converge=True)
    site.deploy(1, seconds=30)
    site.broken = {("n5", 2)}
    site.deploy(2, seconds=70)
    assert sorted(site.runs[4:]) == [(name, 1) for name in site.webs]
    assert (site.runs[4], site.most_at_once) == (("n5", 1), 1), "the one at fault goes first"
    assert site.served() == dict.fromkeys(site.webs, 1)
    assert set(site.states().values()) == {("v1", "current")}


@pytest.mark.slow
def test_a_member_tries_once_and_its_failure_is_a_problem_also_after_a_restart(site):
    site = site(converge=True)
    site.miss("n4")
    site.broken = {("n4", 2)}
    with site.cluster.errors_allowed():
        for _ in range(2):
            site.cluster.restart("n4")
            site.cluster.run(40)
    assert (site.runs, list(site.served())) == ([("n4", 2)], ["n2", "n3"])
    assert any("one attempt" in it.remedy for it in site.problems("n4"))
    site.deploy(3)
    assert (site.problems("n4"), site.served()) == ([], dict.fromkeys(site.webs, 3))


@pytest.mark.slow
def test_catching_up_keeps_the_minimum_and_goes_on_when_it_can(site):
    site = site(converge=True)
    site.miss("n4")
    registries = [site.agent(name).registry for name in ("n2", "n3")]
    for each in registries:
        _ = each.set_maintenance("web", enable=True)
    site.cluster.restart("n4")
    site.cluster.run(30)
    assert (site.runs, site.served()) == ([], {"n4": 1})
    assert "fewer than 1 other instances" in site.problems("n4")[0].remedy
    _ = registries[0].set_maintenance("web", enable=False)
    site.cluster.run(10)
    assert site.served() == {"n2": 2, "n4": 2}


@pytest.mark.slow
def test_a_member_that_waits_to_catch_up_does_not_poll_and_begins_when_it_may(site, monkeypatch):
    reviews, review = [], CatchUp._reconcile
    monkeypatch.setattr(
        CatchUp, "_reconcile", lambda it: reviews.append(it.agent.name) or review(it)
    )
    site = site(converge=True)
    site.miss("n4")
    for name in "n2", "n3":
        registry = site.agent(name).registry
        _ = registry.set_maintenance("web", enable=True)
    site.cluster.restart("n4")
    site.cluster.run(2)
    assert "fewer than 1 other instances" in site.problems("n4")[0].remedy
    reviews.clear()
    site.cluster.run(2 * EXCHANGE_INTERVAL)
    assert reviews.count("n4") == 2, "one after each round of the exchange"
    reviews.clear()
    while "n4" not in reviews:
        site.cluster.run(0.5)
    _ = registry.set_maintenance("web", enable=False)
    site.cluster.run(EXCHANGE_INTERVAL / 2)
    assert site.runs == [("n4", 2)]


@pytest.mark.slow
def test_a_drain_that_fails_is_repeated_after_each_round_of_the_exchange(site, monkeypatch):
    def refuse(agent, *_, **__):
        drains.append(agent.name)
        raise CommandError("a reader does not confirm")

    site, drains = site(converge=True), []
    site.miss("n4")
    with monkeypatch.context() as patch:
        patch.setattr(Agent, "drain", refuse)
        site.cluster.restart("n4")
        site.cluster.run(2)
        drains.clear()
        site.cluster.run(3 * EXCHANGE_INTERVAL)
    assert (drains, site.runs) == (["n4"] * 3, [])
    assert site.problems("n4")[0].remedy.endswith("a reader does not confirm")
    site.cluster.run(2 * EXCHANGE_INTERVAL)
    assert site.served()["n4"] == 2


@pytest.mark.slow
def test_catching_up_begins_when_a_program_from_before_the_restart_has_ended(site, monkeypatch):
    monkeypatch.setattr(exchange, "EXCHANGE_INTERVAL", 600)  # so no round begins it
    site = site(converge=True)
    site.deploy(1)
    site.cluster.plugin("runner", on="n4")._outcomes.began("restart", "0" * 16, 0.0)
    site.cluster.run(1)
    site.cluster.fail("n4")
    site.deploy(2)
    running = {"n4"}
    monkeypatch.setattr(
        VirtualAgent, "running_for", lambda it, _, adopt: 1.0 if it.name in running else None
    )
    site.cluster.restart("n4")
    site.cluster.run(30)
    assert site.versions["n4"] == 1
    running.clear()
    site.cluster.run(10)
    assert site.versions["n4"] == 2


@pytest.mark.slow
def test_a_member_that_hears_nobody_ends_its_hold_in_time(site, monkeypatch):
    monkeypatch.setattr(exchange, "EXCHANGE_INTERVAL", 60)  # so no round ends it
    site = site(converge=True)
    site.deploy(1)
    site.cluster.fail("n4")
    monkeypatch.setattr(RecordExchange, "is_settled", False)  # as if nobody answered
    ends, release = [], Withdrawals.release
    monkeypatch.setattr(
        Withdrawals, "release", lambda it, hold: ends.append(it._agent.uptime) or release(it, hold)
    )
    site.cluster.restart("n4")
    site.cluster.run(2 * HOLD_TIME)
    assert ends == [pytest.approx(HOLD_TIME, abs=1)]


@pytest.mark.slow
@pytest.mark.parametrize(("first", "second"), [("n2", "n4"), ("n4", "n2")])
def test_after_a_partition_with_a_deploy_on_each_side_the_later_one_holds(site, first, second):
    site = site(4, converge=True)
    site.deploy(1, seconds=30)
    with site.cluster.simulation.partition({"n4", "n5"}):
        site.cluster.run(60)
        site.deploy(2, on=first, seconds=15)
        site.deploy(3, on=second, seconds=15)
        assert sorted(site.versions.values()) == [2, 2, 3, 3]
        site.runs.clear()
    site.cluster.run(90)
    assert [version for _, version in site.runs] == [3, 3]
    assert site.served() == dict.fromkeys(site.webs, 3)
    assert [site.problems(name) for name in site.webs] == [[]] * 4


@pytest.mark.slow
@pytest.mark.parametrize("version", ["", "{version}"])
def test_only_members_that_show_versions_keep_asking_for_records(site, monkeypatch, version):
    asked, index = [], RecordExchange._index
    monkeypatch.setattr(RecordExchange, "_index", lambda *args: asked.append(args) or index(*args))
    site = site(version=version)
    site.deploy(2)
    asked.clear()
    site.cluster.run(4 * EXCHANGE_INTERVAL)
    assert bool(asked) == bool(version)
