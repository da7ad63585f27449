"""With default settings, a change waits for a receiver that is down, as a user event does."""

from datetime import datetime

import pytest

from tests.plugin_host.dead_letters.operating import Operator
from tests.plugins.agents import Idle
from tests.plugins.webhook.webhook_host import accept_all, refuse_all, send

pytestmark = pytest.mark.slow

with_and_without_once = pytest.mark.parametrize("once", [False, True])


@pytest.fixture
def start(serf_cluster, receiver):
    """Return a function that starts a cluster in which the members `on` have the webhook."""

    def start(size, events=("member-failed",), on=("n1",), **table):
        cluster = serf_cluster(size)
        url = f"http://{receiver.address}/"
        cluster.load("webhook", on=list(on), url=url, events=list(events), **table)
        cluster.run(1)
        return cluster

    return start


def told(cluster, receiver, seconds=90):
    """Let time pass, and return each post as its text, or as its event and members."""
    cluster.run(seconds)
    return [
        post.get("text") or " ".join([post["event"], *(it["name"] for it in post["members"])])
        for post in receiver.posts()
    ]


def agent_of(cluster, name="n1"):
    return cluster.plugin("webhook", on=name)._agent


def delay_answers(agent, seconds):
    in_thread = agent.in_thread

    def slowly(work, *arguments):
        answer = in_thread(work, *arguments)
        if arguments:  # a request, and not a test of the connection
            answer.addCallback(lambda reply: agent.sleep(seconds).addCallback(lambda _: reply))
        return answer

    agent.in_thread = slowly


@with_and_without_once
@pytest.mark.parametrize("events", [["member-failed"], ["member-failed", "user"]])
def test_a_failure_waits_for_a_receiver_that_cannot_be_reached(start, receiver, once, events):
    cluster = start(3, events, once=once)
    receiver.unplug()
    cluster.fail("n3")
    cluster.run(700)
    receiver.plug_in()
    assert told(cluster, receiver) == ["member-failed n3"]
    assert cluster.problems() == []


@pytest.mark.parametrize(("size", "delay"), [(2, 5), (2, 9), (3, 9)])
def test_a_failure_waits_while_each_503_takes_some_seconds(start, receiver, size, delay):
    cluster = start(size)
    delay_answers(agent_of(cluster), delay)
    refuse_all(receiver)
    cluster.fail("n2")
    cluster.run(700)
    assert "no answer within" not in cluster.log
    accept_all(receiver)
    assert told(cluster, receiver, 120) == ["member-failed n2"]


@with_and_without_once
def test_a_change_that_may_crash_the_receiver_holds_up_the_next_for_ten_minutes(
    start, receiver, once
):
    cluster = start(3, ["member-update", "member-leave"], once=once)
    receiver.refuses, receiver.refusal = lambda post: post["event"] == "member-update", (502, {})
    with cluster.errors_allowed():
        cluster.simulation.update_tags("n2", {"role": "db"})
        cluster.run(5)
        cluster.simulation.leave("n3")
        assert told(cluster, receiver, 580) == []
        assert told(cluster, receiver, 120) == ["member-leave n3"]
    assert [problem.subject for problem in cluster.problems()] == ["webhook member-update"]


@with_and_without_once
def test_a_change_that_has_waited_for_a_day_is_listed(start, receiver, once, monkeypatch):
    cluster = start(3, ["member-failed", "member-leave"], once=once)
    receiver.unplug()
    cluster.fail("n3")
    cluster.leave("n2")
    agent = agent_of(cluster)
    clock = agent.wall_clock
    monkeypatch.setattr(agent, "wall_clock", lambda: clock() + 86_400)
    with cluster.errors_allowed():
        cluster.run(70)
    receiver.plug_in()
    assert told(cluster, receiver) == []
    states = Operator(cluster, "webhook").states()
    assert states == {"member-failed": "failed", "member-leave": "failed"}


@with_and_without_once
def test_a_written_hook_timeout_lets_a_post_wait_for_over_a_day(start, receiver, once, monkeypatch):
    cluster = start(3, ["member-failed", "member-leave"], once=once, hook_timeout="72h")
    receiver.unplug()
    cluster.simulation.kill("n3")
    cluster.run(30)
    cluster.simulation.leave("n2")
    cluster.run(10)
    agent = agent_of(cluster)
    clock = agent.wall_clock
    monkeypatch.setattr(agent, "wall_clock", lambda: clock() + 86_400)
    receiver.plug_in()
    assert told(cluster, receiver) == ["member-failed n3", "member-leave n2"]


@pytest.mark.parametrize("status", [502, 503])
def test_posts_of_all_kinds_arrive_once_and_in_order_across_a_restart(start, receiver, status):
    cluster = start(4, ["user", "member-failed", "member-leave"])
    refuse_all(receiver, status)
    with cluster.errors_allowed():
        send(cluster, "v1")
        cluster.fail("n3")
        send(cluster, "v2")
        cluster.leave("n4")
        cluster.run(60)
        cluster.restart("n1")
        send(cluster, "v3")
        cluster.run(120)
    accept_all(receiver)
    assert told(cluster, receiver) == ["v1", "member-failed n3", "v2", "member-leave n4", "v3"]


@with_and_without_once
@pytest.mark.parametrize("own_process", [False, True])
def test_a_change_outlasts_a_kill_with_its_time(start, receiver, once, own_process):
    cluster = start(3, ["member-update"], once=once, own_process=own_process)
    receiver.unplug()
    cluster.update_tags("n2", role="db")
    cluster.run(5)
    changed_by = cluster.load(Idle, "idle").agent.wall_clock()
    cluster.run(100)
    with cluster.errors_allowed():
        cluster.fail("n1")
        cluster.restart("n1")
    receiver.plug_in()
    cluster.run(70)
    assert datetime.fromisoformat(receiver.post()["time"]).timestamp() <= changed_by


def test_with_once_a_change_outlasts_restarts_of_those_who_take_it_over(start, receiver):
    cluster = start(3, on=["n1", "n2"], once=True)
    receiver.unplug()
    cluster.fail("n3")
    with cluster.errors_allowed():
        for name in ("n1", "n2", "n1", "n2"):
            cluster.restart(name)
            cluster.run(20)
    receiver.plug_in()
    assert told(cluster, receiver) == ["member-failed n3"]
    assert cluster.problems() == cluster.problems(on="n2") == []


@pytest.mark.parametrize("is_alone", [False, True])
def test_with_once_a_member_that_reboots_asks_the_others_about_a_waiting_change(
    start, receiver, is_alone
):
    cluster = start(3, on=["n1"] if is_alone else ["n1", "n2"], once=True)
    receiver.unplug()
    cluster.fail("n3")
    cluster.run(10)
    folder = agent_of(cluster).state_dir.parent
    with cluster.errors_allowed():
        cluster.stop("n1")
        (folder / "last-run.json").unlink()  # it counts only in its own boot
        receiver.plug_in()
        cluster.run(70)
        cluster.restart("n1")
    assert told(cluster, receiver).count("member-failed n3") == 1
    assert cluster.problems() == []


@pytest.mark.parametrize("in_order", ["auto", False])
def test_with_once_the_last_member_posts_a_waiting_user_event_after_a_kill(
    start, receiver, in_order
):
    cluster = start(2, ["user"], once=True, in_order=in_order)
    receiver.unplug()
    with cluster.errors_allowed():
        send(cluster, "v1")
        cluster.fail("n2")
        cluster.fail("n1")
        receiver.plug_in()
        cluster.restart("n1")
    assert told(cluster, receiver, 95) == ["v1"]


def test_changes_that_are_not_posted_take_no_room_while_a_post_waits(start, receiver):
    cluster = start(3)
    receiver.unplug()
    cluster.fail("n3")
    cluster.update_tags("n2", role="db")
    assert cluster.stats("webhook").waiting == 1


def test_with_once_a_reporter_that_was_suspended_does_not_repeat_a_post(start, receiver):
    cluster = start(4, on=["n1", "n2"], once=True)
    tried = []
    receiver.refuses = lambda post: not tried.append(post["node"])
    cluster.fail("n4")
    cluster.run(120)
    [reporter] = set(tried)
    assert len(tried) < 15
    accept_all(receiver)
    with cluster.errors_allowed():
        reactor = cluster._hosts[reporter].daemon.reactor
        reactor.hold()
        cluster.simulation.pause(reporter, 100)
        cluster.simulation.after(100, reactor.release)
        assert told(cluster, receiver, 200).count("member-failed n4") == 1


@with_and_without_once
@pytest.mark.parametrize("fault", ["none", "reload", "restart"])
def test_a_rack_that_was_cut_off_posts_no_false_failures(start, receiver, once, fault):
    cluster = start(4, on=["n3", "n4"], once=once)
    receiver.unplug()
    with cluster.errors_allowed(), cluster.partition("n3", "n4"):
        cluster.run(45)
        if fault == "reload":
            url = f"http://{receiver.address}/"
            cluster.reload(on="n3", url=url, events=["member-failed"], once=once, rate=5.0)
        elif fault == "restart":
            cluster.restart("n3")
    receiver.plug_in()
    assert not {"n1", "n2"} & set(" ".join(told(cluster, receiver, 120)).split())
    assert cluster.problems(on="n3") == []


@with_and_without_once
def test_the_failure_of_a_member_that_was_itself_cut_off_is_posted_after_a_reload(
    start, receiver, once
):
    cluster = start(4, once=once)
    receiver.unplug()
    with cluster.partition("n4"):
        cluster.run(20)
    url = f"http://{receiver.address}/"
    cluster.reload(url=url, events=["member-failed"], once=once, rate=5.0)
    receiver.plug_in()
    assert told(cluster, receiver) == ["member-failed n4"]


def test_with_once_the_last_of_three_posts_the_failures_of_the_others_at_once(start, receiver):
    cluster = start(3, on=["n1", "n2", "n3"], once=True)
    for name in ("n2", "n3"):
        cluster.simulation.kill(name)
        cluster._hosts.node(name).end()
    assert {"n2", "n3"} <= set(" ".join(told(cluster, receiver, 20)).split())


def test_without_in_order_members_post_side_by_side_to_a_slow_receiver(start, receiver):
    cluster = start(3, ["user"], on=["n1", "n2", "n3"], once=True, in_order=False)
    for name in cluster.names:
        delay_answers(agent_of(cluster, name), 3)
    texts = [f"v{number:02}" for number in range(12)]
    for text in texts:
        cluster.simulation.user_event("n1", "deploy", text.encode(), coalesce=False)
    assert sorted(told(cluster, receiver, 24)) == texts


def test_with_once_a_post_that_is_never_answered_is_given_up_after_ten_minutes(start, receiver):
    cluster = start(3, ["member-update"], once=True)
    delay_answers(agent_of(cluster), 15)
    with cluster.errors_allowed():
        cluster.update_tags("n3", role="db")
        cluster.run(720)
    assert Operator(cluster, "webhook").states()["member-update"] == "failed"


@pytest.mark.parametrize("on", [["n1"], ["n1", "n2"]])
def test_with_once_a_stored_failure_is_not_the_last_word_about_a_member_that_is_back(
    start, receiver, on
):
    cluster = start(3, ["member-failed", "member-join"], on=on, once=True)
    receiver.unplug()
    with cluster.errors_allowed():
        cluster.fail("n3")
        for name in on:
            cluster.stop(name)
        for name in ("n3", *on):
            cluster.restart(name)
    receiver.plug_in()
    about_n3 = [post.split()[0] for post in told(cluster, receiver) if "n3" in post]
    assert (about_n3[0], about_n3[-1]) == ("member-failed", "member-join")


def test_with_once_a_stored_change_is_not_the_last_word_about_an_instance_that_is_back(
    start, receiver
):
    cluster = start(3, ["service-changed"], once=True)
    cluster.set_service("n2", "shop", port=80)
    cluster.set_service("n3", "mail", port=25)
    cluster.run(5)
    receiver.posts()
    receiver.unplug()
    with cluster.errors_allowed():
        cluster.set_service("n2", "shop", "critical", port=80)
        cluster.run(5)
        cluster.stop("n1")
        cluster.set_service("n2", "shop", port=80)
        cluster.restart("n1")
    receiver.plug_in()
    cluster.run(90)
    changes = [(it["id"], it["after"]) for post in receiver.posts() for it in post["changes"]]
    assert changes == [("shop", "critical"), ("shop", "passing")]


@with_and_without_once
def test_a_member_that_was_cut_off_between_two_attempts_posts_no_false_failures(
    start, receiver, once
):
    cluster = start(4, ["member-failed", "member-update"], once=once)
    refuse_all(receiver)
    receiver.refusal = (503, {"Retry-After": "120"})
    cluster.update_tags("n2", role="db")
    cluster.run(5)
    with cluster.partition("n1"):
        cluster.run(20)
    accept_all(receiver)
    assert told(cluster, receiver, 180) == ["member-update n2"]


RETRIED_TABLES = [{}, {"once": True}, {"once": True, "in_order": False}]


@pytest.mark.parametrize("table", RETRIED_TABLES)
@pytest.mark.parametrize("status", [404, 500])
def test_event_retries_repeats_a_post_that_would_be_given_up(start, receiver, table, status):
    cluster = start(3, ["user", "member-leave"], event_retries=10, **table)
    refuse_all(receiver, status)
    with cluster.errors_allowed():
        send(cluster, "v1")
        cluster.simulation.leave("n3")
        cluster.run(100)
        accept_all(receiver)
        assert sorted(told(cluster, receiver, 120)) == ["member-leave n3", "v1"]
    assert cluster.problems() == []


@pytest.mark.parametrize("table", RETRIED_TABLES)
@pytest.mark.parametrize("event", ["user", "member-leave"])
def test_a_post_is_given_up_after_its_event_retries(start, receiver, table, event):
    cluster = start(3, [event], event_retries=2, **table)
    attempts = []
    receiver.refuses, receiver.refusal = lambda post: not attempts.append(post["id"]), (404, {})
    with cluster.errors_allowed():
        send(cluster, "v1")
        cluster.simulation.leave("n3")
        cluster.run(120)
    assert attempts == [attempts[0]] * 3
    assert list(Operator(cluster, "webhook").states().values()) == ["failed"]
