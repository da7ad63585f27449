"""A member that has forgotten a run of a job with `at_once` starts no other beside it."""

import pytest

from plugins.runner import open_runs
from plugins.runner.dispatcher import Dispatcher
from plugins.runner.programs import Programs
from serfd.hooks import NoAnswer
from tests.plugins.runner.jobs import JOB_TIME, Runner, answers

JOB = {"command": ["true"], "at_once": 1, "unsigned": True}
REQUEST = b'{"job": "work"}'
FOR_N1 = b'{"job": "work", "nodes": ["n1"]}'


def loaded(serf_cluster, size):
    cluster = serf_cluster(size)
    cluster.load(Runner, jobs={"work": JOB}, on=cluster.names)
    return cluster


def spans(cluster, name):
    return cluster.plugin(on=name).spans


def run_until_turn_of(cluster, name):
    for _ in range(100):
        if spans(cluster, name):
            return
        cluster.run(0.5)
    pytest.fail(f"{name} has not begun")


def restart(cluster, name):
    cluster.restart(name)


def reload(cluster, name):
    cluster.reload(on=name, jobs={"work": {**JOB, "timeout": "9m"}})


def is_refused(answer):
    return answer.get("error", "").startswith("it is still running, as ")


def test_a_member_that_has_lost_its_result_waits_for_the_end_of_that_run(serf_cluster):
    cluster = loaded(serf_cluster, 2)
    cluster.user_event("run", REQUEST)
    cluster.run(1)
    cluster.restart("n1")
    run_until_turn_of(cluster, "n2")
    found = answers(cluster, REQUEST, timeout=3)
    assert is_refused(found["n2"])
    assert found["n1"]["error"] == found["n2"]["error"]
    assert spans(cluster, "n1") == []
    cluster.run(JOB_TIME)
    found = answers(cluster, REQUEST, timeout=3 * JOB_TIME)
    assert [found[name]["exit"] for name in cluster.names] == [0, 0]


@pytest.mark.parametrize("forget", [restart, reload])
@pytest.mark.parametrize("name", ["n1", "n3"], ids=["after its turn", "before its turn"])
def test_a_member_that_forgets_a_run_refuses_each_further_one(serf_cluster, forget, name):
    cluster = loaded(serf_cluster, 3)
    cluster.user_event("run", REQUEST)
    run_until_turn_of(cluster, "n2")
    forget(cluster, name)
    for request in REQUEST, b'{"job": "work", "nodes": ["%s"]}' % name.encode():
        assert is_refused(answers(cluster, request, timeout=3)[name])
    assert spans(cluster, name) == []


def test_a_program_keeps_a_run_open_that_all_have_forgotten(serf_cluster, monkeypatch):
    cluster = loaded(serf_cluster, 2)
    cluster.user_event("run", REQUEST)
    run_until_turn_of(cluster, "n2")
    monkeypatch.setattr(Programs, "has_program", lambda self, _: self._agent.name == "n2")
    for name in cluster.names:
        cluster.restart(name)
    assert is_refused(answers(cluster, FOR_N1, timeout=3)["n1"])


def test_a_run_for_other_members_is_no_obstacle(serf_cluster):
    cluster = loaded(serf_cluster, 2)
    cluster.user_event("run", b'{"job": "work", "nodes": ["n2"]}')
    run_until_turn_of(cluster, "n2")
    assert answers(cluster, FOR_N1, timeout=2 * JOB_TIME)["n1"]["exit"] == 0


def test_a_member_can_make_up_for_the_last_turn_which_it_has_forgotten(serf_cluster, monkeypatch):
    cluster = loaded(serf_cluster, 2)
    cluster.user_event("run", REQUEST)
    cluster.run(1)
    with monkeypatch.context() as patch:
        patch.setattr(Dispatcher, "report_end", lambda *_, ok: None)  # as if serfd were killed
        cluster.restart("n2")
    cluster.run(JOB_TIME)
    request = b'{"job": "work", "nodes": ["n2"]}'
    assert answers(cluster, request, timeout=2 * JOB_TIME)["n2"]["exit"] == 0


def test_members_that_are_silent_or_lack_the_plugin_do_not_block_the_job(serf_cluster, monkeypatch):
    monkeypatch.setattr(open_runs.OpenRuns, "_open_for", lambda *_: NoAnswer.SILENT)
    cluster = serf_cluster(3)
    cluster.load(Runner, jobs={"work": JOB}, on=["n1", "n2"])
    assert answers(cluster, FOR_N1, timeout=2 * JOB_TIME)["n1"]["exit"] == 0


def test_a_member_asks_only_before_its_first_turn(serf_cluster, monkeypatch):
    asked = []
    request = open_runs.request

    def note(agent, member, *question):
        asked.append((agent.name, member))
        return request(agent, member, *question)

    monkeypatch.setattr(open_runs, "request", note)
    cluster = loaded(serf_cluster, 2)
    for _ in range(2):
        cluster.user_event("run", REQUEST)
        cluster.run(3 * JOB_TIME)
    assert [len(spans(cluster, name)) for name in cluster.names] == [2, 2]
    assert asked == [("n1", "n2"), ("n2", "n1")]


def test_a_plugin_that_stops_while_it_asks_starts_no_program(serf_cluster, monkeypatch):
    monkeypatch.setattr(open_runs, "request", lambda agent, *_: agent.sleep(5))
    cluster = loaded(serf_cluster, 2)
    first = cluster.plugin()
    cluster.user_event("run", REQUEST)
    cluster.unload()
    cluster.run(JOB_TIME)
    assert first.spans == []
    assert len(spans(cluster, "n2")) == 1
