"""A failed event that nothing has replaced is a warning, whether a script or a hook has failed."""

import pytest
from twisted.internet.task import deferLater

from serfd.hooks import PASSING_TIME, RetryLater, hookimpl, on_event
from serfd.plugin_host.dead_letters.delivery_view import UNQUEUED_AGE_MAX
from serfd.plugin_host.delivery import failed_list
from serfd.plugin_host.once.outcomes import SharedOutcomes
from serfd.rpc.server import commands_of
from serfd.testing.virtual_machine import VirtualMachine
from tests.plugin_host.dead_letters.operating import (
    MEMBERS,
    Operator,
    fail_everywhere,
    failed,
    told,
    warned,
)
from tests.plugins.script.script_host import result
from tests.plugins.webhook.receivers import receiver  # noqa: F401 - a fixture

DEPLOY = "job user:deploy"
ALERTED = PASSING_TIME + 20
"""Seconds within which a warning is posted, or its end."""
either = pytest.mark.parametrize("kind", ["script", "hook"])


class Site(Operator):
    """Its plugin is called `job`, and fails between `break_down` and `repair`."""

    def __init__(self, cluster, folder):
        super().__init__(cluster)
        self._fault = folder / "fault"
        self.script = f"test ! -e {self._fault} || {{ echo no answer >&2; exit 3; }}"

    def handle(self, kind, *filters, on="n1"):
        """Load a table of scripts or a class with hooks for these filters."""
        if kind == "script":
            self.scripts(*(f"{each}={self.script}" for each in filters), on=on)
        else:
            self.cluster.load(type("Job", (), dict(map(self._hook, filters))), on=on)

    def scripts(self, *handlers, on="n1", **settings):
        self.cluster.load("script", "job", on=on, handlers=list(handlers), **settings)

    def _hook(self, event):
        fault = self._fault

        def hook(self):
            if fault.exists():
                raise OSError("no answer")

        kind, _, name = event.partition(":")
        hook.__name__ = name or {"user": "user_event"}.get(kind, kind.replace("-", "_"))
        return hook.__name__, on_event(name)(hook) if name else hookimpl(hook)

    def break_down(self):
        self._fault.touch()

    def repair(self):
        self._fault.unlink()

    def pass_days(self, days, monkeypatch):
        """Set the members' wall clocks ahead."""
        for name in self.cluster.names:
            agent = self._session(name).agent
            now = agent.wall_clock
            monkeypatch.setattr(agent, "wall_clock", lambda now=now: now() + days * 86400)


@pytest.fixture
def site(serf_cluster, tmp_path):
    cluster = serf_cluster(3, state_dir=str(tmp_path / "state"))
    with cluster.errors_allowed():
        yield Site(cluster, tmp_path)
        cluster.close()


@pytest.fixture
def alerts(site, receiver):  # noqa: F811
    """Lets time pass, and returns the states and subjects that a webhook on n3 has posted."""
    site.cluster.load("webhook", on="n3", url=f"http://{receiver.address}", events=["problems"])

    def alerts(seconds=ALERTED):
        site.wait(seconds)
        return [
            (it["state"], it["subject"]) for post in receiver.posts() for it in post["problems"]
        ]

    return alerts


@pytest.fixture
def endless(monkeypatch):
    """The script `endless` takes a quarter of an hour."""
    run = VirtualMachine.run_program

    def run_program(machine, argv, **options):
        if argv[-1] == "endless":
            return deferLater(machine.reactor, 900, result)
        return run(machine, argv, **options)

    monkeypatch.setattr(VirtualMachine, "run_program", run_program)


def problems_of_all(site):
    """Return the lines of `serfctl status -all`."""
    session = site._session("n3")
    reply = site.cluster._wait.coroutine(
        commands_of(session.agent)["cluster-status"].function(session)
    )
    return reply["Status"]["problems"]


# Alerts.


@either
def test_a_failed_deploy_raises_one_alert_that_only_a_repair_ends(site, alerts, kind):
    site.handle(kind, "user:deploy")
    site.break_down()
    site.send("v1")
    assert alerts(PASSING_TIME - 10) == []
    assert alerts(30) == [("firing", DEPLOY)]
    site.cluster.reload("job")
    site.cluster.restart("n1")
    assert not site.cluster.problems()[0].may_pass  # its minute does not begin again
    assert alerts() == []
    (problem,) = problems_of_all(site)
    assert (problem["subject"], "'deploy'" in problem["cause"]) == (DEPLOY, True)
    site.repair()
    site.retry("v1")
    assert alerts() == [("resolved", DEPLOY)]


@either
def test_a_deploy_that_is_repaired_within_a_minute_raises_no_alert(site, alerts, kind):
    site.handle(kind, "user:deploy")
    site.break_down()
    site.send("v1", wait=30)
    assert warned(site) == [DEPLOY]
    site.repair()
    site.send("v2")
    assert (alerts(), problems_of_all(site)) == ([], [])


@pytest.mark.usefixtures("endless")
@pytest.mark.parametrize(
    ("settings", "posted"), [({}, [("firing", "job queue")]), ({"timeout": "1h"}, [])]
)
def test_a_script_that_holds_up_events_raises_an_alert_unless_its_timeout_allows_for_that(
    site, alerts, settings, posted
):
    site.scripts("user:deploy=endless", **settings)
    site.send("v1", "v2")
    assert alerts(30 + ALERTED) == posted


def test_a_hook_that_keeps_postponing_an_event_raises_an_alert(site, alerts):
    class Job:
        @hookimpl
        def user_event(self):
            raise RetryLater(5)

    site.cluster.load(Job)
    site.send("v1")
    assert alerts(60 + ALERTED) == [("firing", "job queue")]


# A silent status 1.


def test_a_deploy_that_logs_to_a_file_fails_in_sight(site, tmp_path):
    site.scripts(f"user:deploy=sh -c 'echo no such release >&2; exit 1' >> {tmp_path}/log 2>&1")
    site.send(*(f"v{number}" for number in range(12)))
    assert (warned(site), failed(site)) == ([DEPLOY], ["deploy"] * 12)
    assert "must exit with 0" in site.cluster.problems()[0].remedy


@pytest.mark.parametrize(
    "events", ["", "*=", "user=", "member-join,member-update=", "user:other,user="]
)
def test_a_filter_that_does_not_name_the_event_may_ignore_it_in_silence(site, events):
    site.scripts(f"{events}grep -q wanted")
    site.cluster.update_tags("n2", rack="7")
    site.send("v1")
    assert failed(site)
    assert told(site) == []


@pytest.mark.parametrize(("folder", "subjects"), [("user", []), ("user:deploy", [DEPLOY])])
def test_the_name_of_a_directory_counts_as_a_filter(site, tmp_path, folder, subjects):
    (tmp_path / "handlers" / folder).mkdir(parents=True)
    (tmp_path / "handlers" / folder / "run").symlink_to("/bin/false")
    site.scripts(handlers_dir=str(tmp_path / "handlers"))
    site.send("v1")
    assert (failed(site), told(site)) == (["deploy"], subjects)


def test_a_silent_filter_keeps_no_failure_of_its_neighbour_alive(site):
    site.scripts("user=grep -q wanted", f"user:deploy={site.script}")
    site.break_down()
    site.send("v1")
    assert told(site) == [DEPLOY]
    site.repair()
    site.send("v2")
    assert told(site) == []
    site.cluster.restart("n1")
    assert told(site) == []


# What replaces a failure.


@either
def test_a_user_event_is_replaced_only_by_a_newer_success_of_its_name(site, kind):
    site.handle(kind, "user:deploy", "user:backup")
    site.send("v0")
    site.break_down()
    site.send("v1")
    site.repair()
    site.send("daily", name="backup")
    assert warned(site) == [DEPLOY]
    site.send("v2")
    assert (told(site), site.states()["v1"]) == ([], "failed")


@either
def test_a_failed_join_is_replaced_when_a_start_reports_its_member_again(site, kind):
    site.handle(kind, "member-join")
    site.break_down()
    site.cluster.join("n4")
    site.repair()
    site.cluster.join("n5")
    assert warned(site) == ["job member-join"]  # n4 is still owed its call
    site.cluster.restart("n1")
    site.wait(10)
    assert told(site) == []


@either
def test_a_failed_join_of_a_member_that_has_left_is_replaced_by_any_other_join(site, kind):
    site.handle(kind, "member-join")
    site.break_down()
    site.cluster.join("n4")
    site.repair()
    site.cluster.leave("n4")
    assert warned(site) == ["job member-join"]
    site.cluster.join("n5")
    assert told(site) == []


@either
def test_a_broken_pager_stays_a_warning_when_the_member_is_back(site, kind):
    site.handle(kind, "member-leave", "member-update")
    site.break_down()
    site.cluster.leave("n3")
    site.repair()
    site.cluster.restart("n3")
    site.cluster.update_tags("n3", rack="7")  # a success of another kind
    assert warned(site) == ["job member-leave"]
    site.cluster.leave("n2")
    assert told(site) == []


@either
def test_a_change_of_services_is_replaced_by_any_later_success(site, kind):
    site.handle(kind, "service-changed")
    site.break_down()
    site.cluster.set_service("n2", "shop", port=80)
    site.repair()
    site.wait(10)
    assert warned(site) == ["job service-changed"]
    site.cluster.set_service("n3", "db", port=5432)
    assert told(site) == []


def test_a_failed_query_is_replaced_by_the_next_success_of_its_own_script(site):
    site.scripts(f"query:load={site.script.replace('exit 3', 'exit 127')}", "query:up=true")
    site.break_down()
    site.cluster.query("load")
    site.repair()
    site.cluster.query("up")
    assert warned(site) == ["job query"]
    site.cluster.query("load")
    assert told(site) == []


def test_a_failed_query_is_a_warning_for_an_hour_and_a_failed_event_for_good(site, monkeypatch):
    site.scripts("user:deploy,query:load=exit 127")
    site.cluster.query("load")
    site.send("v1")
    site.pass_days((UNQUEUED_AGE_MAX - 60) / 86400, monkeypatch)
    assert warned(site) == ["job query", DEPLOY]
    site.wait(60)
    assert told(site) == [DEPLOY]
    site.pass_days(30, monkeypatch)
    (problem,) = site.cluster.problems()
    assert "30 days" in problem.cause


def test_a_failure_stays_in_sight_when_its_handler_moves_to_a_table_of_its_own(site):
    handler = f"user:deploy={site.script}"
    site.scripts(handler)
    site.break_down()
    site.send("v1")
    site.cluster.unload("job")
    site.cluster.load("script", "deploys", handlers=[handler], timeout="10m")
    assert (warned(site), failed(site)) == ([DEPLOY], ["deploy"])
    site.cluster.restart("n1")
    assert warned(site) == [DEPLOY]
    site.skip("all")
    assert told(site) == []


# Noise.


@either
def test_there_is_one_warning_for_each_subject(site, kind):
    site.handle(kind, "user:deploy", "user", "member-join")
    site.break_down()
    site.send("v1", "v2")
    for number in range(5):
        site.send("x", name=f"order-{number}", wait=20)
    for name in "n4", "n5":
        site.cluster.join(name)
    site.wait(120)
    assert sorted(warned(site)) == ["job member-join", "job user", DEPLOY]


@either
def test_equal_failures_on_all_members_are_one_line_whatever_their_seconds(site, kind):
    site.break_down()
    for name in MEMBERS:
        site.handle(kind, "user:deploy", on=name)
    for name in MEMBERS:
        site.cluster.user_event("deploy", "v1", nodes=[name])
        site.wait(70)
    (problem,) = problems_of_all(site)
    assert (problem["subject"], problem["members"]) == (DEPLOY, list(MEMBERS))


@either
def test_a_flood_of_failures_ends_no_other_warning_and_its_loss_is_counted(site, kind, monkeypatch):
    monkeypatch.setattr(failed_list, "FAILED_MAX", 4)
    site.handle(kind, "user:deploy", "user:order")
    site.break_down()
    site.send("v1")
    site.send(*"abcde", name="order", wait=10)
    assert [what for what, state in site.states().items() if state == "failed"] == ["v1", *"cde"]
    *subjects, note = told(site)
    assert (subjects, " 2 " in note) == ([DEPLOY, "job user:order"], True)


@pytest.mark.parametrize("remedy", ["success", "skip"])
def test_three_failed_calls_in_a_row_make_the_same_warning_an_error(site, remedy):
    def status():  # only an error makes `serfctl status` exit with 1
        problems = [(it.subject, it.severity) for it in site.cluster.problems()]
        return site.cluster.stats("job").state, problems

    site.handle("hook", "user:deploy")
    site.break_down()
    site.send("v1", "v2")
    assert status() == ("running", [(DEPLOY, "warning")])
    site.send("v3")
    assert status() == ("failing", [(DEPLOY, "error")])
    if remedy == "success":
        site.repair()
        site.send("v4", wait=5)
    else:
        site.skip("all")
    assert status() == ("running", [])


@pytest.mark.parametrize("resync_members", [False, True])
def test_a_plugin_that_is_failing_for_members_has_an_error(site, resync_members):
    site.handle("hook", "member-join", "member-leave", "member-failed")
    site.cluster.reload("job", resync_members=resync_members)
    site.break_down()
    for name in "n4", "n5", "n6", "n7":
        site.cluster.join(name)
    site.wait(30)
    assert site.cluster.stats("job").state == "failing"
    assert [problem.severity for problem in site.cluster.problems()] == ["error"]


def test_reading_the_problems_looks_up_no_receipts_for_a_backlog(operate, monkeypatch):
    """The problem feed reads them each second."""
    op = operate(once=True, hook_timeout="5m")
    fail_everywhere(op, "v0")
    op.slow = {"b0"}
    op.send(*(f"b{number}" for number in range(20)), name="backup", wait=0.1)
    looked_up = set()
    of = SharedOutcomes.of
    with monkeypatch.context() as patch:
        patch.setattr(SharedOutcomes, "of", lambda self, it: looked_up.add(it) or of(self, it))
        subjects = [problem.subject for problem in op.cluster._agent_of("n1").problems()]
    op.slow.clear()
    assert (subjects, {event.name for event in looked_up}) == (["job user"], {"deploy"})
