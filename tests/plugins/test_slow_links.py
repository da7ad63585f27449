"""A member whose round trip is 2 s can be asked, drained and deployed to, with each profile.

On a LAN, a dead member delays nothing for that.
"""

import pytest

from serfd.agent.surveys import ANSWER_TIME
from serfd.hooks import CommandError, DrainIncomplete, NoAnswer, Rendezvous, Topic
from serfd.hooks._bundled import answer_time, request
from tests.features.services.drain.conftest import Balancer, Operator, Site, Wait
from tests.plugins.runner import deploy_site as deploys
from tests.plugins.webhook.problem_source import BACKUP, Part
from tests.sim.clusters import seeds

pytestmark = pytest.mark.slow

PROFILES = pytest.mark.parametrize("profile", ["lan", "wan"])
SEEDS = pytest.mark.parametrize("seed", seeds(1, 2, 3))
ECHO = Topic("echo", int, int)


def slow(cluster, name, round_trip=2.0):
    return cluster.simulation.slow(name, round_trip / 2)


def timed(cluster, begin):
    """Return the result of what `begin` starts, or its error, and the seconds that it took."""
    began, wait = cluster.now, Wait(cluster, lambda progress: begin())
    try:
        return wait.result(), round(wait.ended_at - began, 2)
    except (CommandError, DrainIncomplete) as error:
        return str(error), round(wait.ended_at - began, 2)


def questions_to(cluster, name):
    """Return the list of the times at which questions arrive at a member from now on."""
    questions, times = cluster.simulation.processes[name].node.memberlist.questions, []
    received = questions.received
    questions.received = lambda *ping: times.append(cluster.now) or received(*ping)
    return times


@pytest.fixture
def shop(serf_cluster, tmp_path):
    """n1 and n2 have the service, and n3 reads it."""

    def make(**settings):
        site = Site(serf_cluster(3, remote_maint=True, **settings), ["n1", "n2"], tmp_path)
        site.cluster.load(Operator, on="n3")
        site.cluster.load(Balancer, on="n3")
        for name in site.cluster.names:
            site.agent(name).answer(ECHO, lambda _, number: number)
        return site

    return make


@PROFILES
@SEEDS
@pytest.mark.parametrize("name", ["n2", "n3"], ids=["the target", "the operator's member"])
def test_a_member_is_drained_just_as_a_link_becomes_slow(shop, profile, seed, name):
    site = shop(profile=profile, seed=seed)
    with slow(site.cluster, name):
        change = site.agent("n3").change_maintenance
        drain = Wait(site.cluster, change, "n2", "web", enable=True, delay=0)
        assert drain.result().confirmed == ("n3",)
        assert site.healthy(on="n3") == ["n1"]
        assert Wait(site.cluster, change, "n2", "web", enable=False).result().stage == "done"
        assert site.healthy(on="n3") == ["n1", "n2"]


@PROFILES
@SEEDS
@pytest.mark.parametrize("asker", ["n1", "n2"])
def test_no_member_is_silent_in_the_first_survey_over_a_slow_link(shop, profile, seed, asker):
    site = shop(profile=profile, seed=seed)
    with slow(site.cluster, "n2"):
        site.cluster.run(6)
        assert not timed(site.cluster, site.agent(asker).cluster_status)[0].silent


@pytest.mark.parametrize("tenths", range(11, 20))
def test_no_member_is_silent_in_a_survey_during_which_a_slow_link_recovers(shop, tenths):
    site = shop(profile="lan", seed=tenths)
    with slow(site.cluster, "n2"):
        site.cluster.run(20)
        survey = Wait(site.cluster, lambda progress: site.agent("n2").cluster_status())
        site.cluster.run(tenths / 10)
    assert not survey.result().silent


def test_gossip_shows_a_slow_member_to_those_that_have_not_probed_it(serf_cluster):
    cluster = serf_cluster(30)
    with slow(cluster, "n2"):
        cluster.run(20)
        pacings = [each.node.memberlist.pacing for each in cluster.simulation.running]
        assert min(each.allowance("n2") for each in pacings[2:]) + ANSWER_TIME > 2


@PROFILES
@SEEDS
def test_a_deploy_goes_on_although_its_program_slows_the_link(
    serf_cluster, tmp_path, profile, seed
):
    cluster = serf_cluster(4, profile=profile, seed=seed)
    site = deploys.Site(cluster, tmp_path, drain_timeout="60s")
    site.begin()
    site.until_it_runs_on("n2")
    with slow(cluster, "n3"):
        found = site.ends()
    assert found == {"n2": "done", "n3": "done", "n4": "done"}
    assert site.runs == [("n2", "n3 n4"), ("n3", "n2 n4"), ("n4", "n2 n3")]


@PROFILES
def test_a_reporter_whose_link_is_slow_is_not_passed_over(serf_cluster, receiver, profile):
    cluster = serf_cluster(3, profile=profile)
    url = f"http://{receiver.address}"
    cluster.load("webhook", on=cluster.names, once=True, events=["problems"], url=url)
    first, _, last = Rendezvous(cluster.plugin("webhook")._agent, {}).of(b"alerts", besides="")
    report = cluster.load(Part, on=last).report
    with slow(cluster, first):
        cluster.run(6)
        report(BACKUP)
        cluster.run(60)
    assert [post["node"] for post in receiver.posts()] == [first]


@pytest.mark.parametrize("own_process", [False, True])
def test_a_late_answer_extends_the_deadline_of_the_request_that_waits(serf_cluster, own_process):
    cluster = serf_cluster(2, gossip={"probe_interval": "1h"})
    n1, n2 = (it.agent for it in cluster.load(Operator, on=["n1", "n2"], own_process=own_process))
    n2.answer(ECHO, lambda _, number: number)
    with slow(cluster, "n2"):
        assert timed(cluster, lambda: request(n1, "n2", ECHO, 1, timeout=1.5))[0] is NoAnswer.SILENT
        assert timed(cluster, lambda: request(n1, "n2", ECHO, 2, timeout=1.5))[0] == 2
        assert timed(cluster, lambda: n1.ask("n2", ECHO, 3, timeout=1.5)) == (NoAnswer.SILENT, 1.5)
    assert timed(cluster, lambda: request(n1, "n2", ECHO, 4))[0] == 4
    assert answer_time(n1, ["n2"]) == 0.5


def test_a_slow_member_gets_fewer_copies_of_a_request(shop):
    site = shop()
    cluster, ask = site.cluster, lambda: request(site.agent("n1"), "n2", ECHO, 1)
    with slow(cluster, "n2", 1.9):
        cluster.run(10)
        timed(cluster, ask)
        cluster.run(2)
        arrived = questions_to(cluster, "n2")
        assert timed(cluster, ask)[0] == 1
        cluster.run(2)
    assert arrived[1] - arrived[0] == pytest.approx(1.9 / 4, abs=0.01)


def test_an_operators_order_is_tried_often_enough_for_a_lossy_link(shop):
    site = shop()
    cluster, change = site.cluster, site.agent("n1").change_maintenance
    arrived = questions_to(cluster, "n2")
    with cluster.simulation.cut(["n2"], cluster.names):
        assert "does not answer" in timed(cluster, lambda: change("n2", "web", enable=True))[0]
    assert len(arrived) >= 15  # at 30 % loss each way, one in 20,000 orders then fails


def test_a_member_that_is_late_itself_repeats_a_request_less_often(shop):
    site = shop()
    cluster, asker = site.cluster, site.agent("n1")
    site.agent("n2").answer(ECHO, lambda *_: NoAnswer.SILENT)
    arrived = questions_to(cluster, "n2")
    assert timed(cluster, lambda: request(asker, "n2", ECHO, 1)) == (NoAnswer.SILENT, 2)
    assert len(arrived) == 5
    arrived.clear()
    node = cluster.simulation.processes["n1"].node
    node.wake(cluster.now)
    for _ in range(2):  # two late timers, after which it holds back for 1.7 s
        node.memberlist.lag.note(cluster.now - 0.21)
    assert timed(cluster, lambda: request(asker, "n2", ECHO, 1)) == (NoAnswer.SILENT, 2)
    assert len(arrived) < 5
    assert arrived[1] - arrived[0] > 1


@SEEDS
@pytest.mark.parametrize("past", ["nothing", "a slow link", "a restart", "a slow plugin"])
def test_on_a_lan_a_dead_member_gets_no_more_time_whatever_came_before(shop, seed, past):
    site = shop(seed=seed)
    cluster, agent = site.cluster, site.agent("n1")
    if past == "a slow link":
        with slow(cluster, "n2"):
            cluster.run(10)
        cluster.run(20)
    elif past == "a restart":
        cluster.stop("n2")
        cluster.run(3)
        cluster.restart("n2")
    elif past == "a slow plugin":
        slowly = site.agent("n2")
        slowly.answer(ECHO, lambda _, number: slowly.sleep(1.5).addCallback(lambda _: number))
        assert timed(cluster, lambda: agent.ask("n2", ECHO, 1)) == (1, 1.5)
    with cluster.simulation.cut(["n2"], cluster.names):
        began = cluster.now
        waits = [
            Wait(cluster, lambda progress: agent.cluster_status()),
            Wait(cluster, lambda progress: agent.resources.survey()),
            Wait(cluster, lambda progress: request(agent, "n2", ECHO, 1)),
            Wait(cluster, lambda progress: agent.resources.move("x", "n2")),
            Wait(cluster, agent.change_maintenance, "n2", "web", enable=True),
        ]
        assert answer_time(agent, ["n2"]) == 0.5  # for a status poll or a reporter's claim
        cluster.run(4)
        assert [round(each.ended_at - began, 2) for each in waits] == [1.25, 1.25, 2, 3.75, 3.75]
