"""One member repeats a failed `member_down` or `member_up`, until it is untrue or skipped."""

import sqlite3
from contextlib import closing

import pytest

from serfd.client.envelopes import envelope
from serfd.hooks import RetryLater
from serfd.plugin_host.once import change_history
from tests.plugin_host.once.pagers import DOWN_UP, start

__all__ = ["start"]
pytestmark = pytest.mark.slow
both_forms = pytest.mark.parametrize("form", ["hooks", "script"])


def failing(site, *hosts, seconds=60):
    """Let the pages for these hosts fail on all members."""
    site.break_api()
    site.crash(*hosts)
    site.after(seconds)
    return site


@both_forms
@pytest.mark.parametrize("table", [{}, {"event_retries": 5, "durable": True}])
def test_each_member_tries_once_and_then_one_repeats_with_growing_pauses(start, form, table):
    site = failing(start(6, form, table=table), "n3", seconds=300)
    assert sorted(site.callers[:5]) == ["n1", "n2", "n4", "n5", "n6"]
    assert site.callers[5:] in (["n1"] * 4, ["n1"] * 5)
    assert any("pager" in problem.cause for problem in site.cluster.problems())
    site.mend_api()
    assert site.after(400) == ["down n3"]
    assert site.complaints() == []
    for name in site.cluster.names:
        assert site.listed(name) == [("member-down", "n3", "handled")]
        assert site.cluster.stats("pager", on=name).lost == 0


def test_after_five_minutes_there_is_about_one_repeat_in_five_minutes(start):
    site = failing(start(6), "n3", seconds=600)
    site.callers.clear()
    site.after(3000)
    assert 9 <= len(site.callers) <= 12


def test_another_member_repeats_if_the_first_one_dies(start):
    site = failing(start(4), "n3")
    site.crash("n1")
    site.mend_api()
    assert sorted(site.after(100)) == ["down n1", "down n3"]


def test_another_member_repeats_if_the_first_one_keeps_failing(start):
    site = failing(start(), "n3")
    site.refuses = lambda caller, hosts: caller == "n1"
    assert site.after(900) == ["down n3"]


def test_another_member_repeats_while_the_first_one_is_in_a_long_call(start):
    site = failing(start(table={"hook_timeout": "1h"}), "n3", seconds=30)
    for_n1 = envelope("migrate", ["n1"], None)
    site.cluster.simulation.user_event("n1", for_n1, b"", coalesce=False)
    site.after(5)
    site.mend_api()
    assert site.after(300) == ["down n3"]


def test_the_survivor_of_a_pair_repeats_a_failed_page_after_its_restart(start):
    site = failing(start(2), "n2")
    site.cluster.restart("n1")
    site.mend_api()
    assert site.after(55) == ["down n2"]
    assert site.after(200) == ["down n2"]


def test_a_page_that_is_no_longer_true_is_withdrawn_and_the_return_is_told(start):
    site = failing(start(), "n3")
    site.cluster.restart("n3")
    site.mend_api()
    assert site.after(200) == ["up n3"]
    assert site.listed("n2") == [("member-up", "n3", "handled")]
    assert site.complaints() == []


@pytest.mark.parametrize("seed", range(3))
def test_a_failed_page_of_a_host_that_was_briefly_back_arrives_once(start, seed):
    site = failing(start(4, seed=seed), "n3")
    site.cluster.restart("n3")
    site.after(2)
    site.mend_api()
    site.cluster.fail("n3")
    assert site.after(100) == ["down n3"]


def test_a_host_for_which_the_hook_always_fails_holds_up_no_other(start):
    site = failing(start(6), "n3", "n4", seconds=30)
    site.refuses = lambda caller, hosts: "n3" in hosts
    assert site.after(300) == ["down n4"]
    site.crash("n5")
    assert site.after(30) == ["down n4", "down n5"]


def test_the_pauses_begin_anew_with_each_outage(start):
    site = failing(start(4), "n3", seconds=400)
    failing(site, "n2", seconds=30)
    site.refuses = lambda caller, hosts: "n3" in hosts
    assert site.after(40) == ["down n2"]


def test_when_the_api_works_again_all_failed_pages_follow_quickly(start):
    site = failing(start(9), "n3", "n4", "n5", "n6", seconds=400)
    site.mend_api()
    while not site.after(1):
        assert site.cluster.now < 1000
    assert len(site.after(20)) == 4


def test_a_page_that_has_failed_for_long_ends_with_its_success(start, monkeypatch):
    monkeypatch.setattr(change_history, "HISTORY_MAX", 20)
    site = failing(start(), "n3")
    for number in range(25):
        site.cluster.update_tags("n2", number=str(number))
    site.mend_api()
    assert site.after(900) == ["down n3"]


@both_forms
@pytest.mark.parametrize("on", ["n1", "n6"])
def test_a_skip_on_any_member_ends_a_handler_that_pages_and_then_fails(start, form, on):
    site = start(6, form)
    site.pages_despite_refusal = True
    failing(site, "n3")
    (row,) = site.rows(on)
    assert (row["event"], row["members"], row["state"]) == ("member-down", ["n3"], "failed")
    assert (row["attempts"], row["outdated"]) == (site.callers.count(on), "")
    assert ("exit status 1" if form == "script" else "503") in row["error"]
    assert site.change("skip", "n3", on=on)["Done"] == [row["id"]]
    site.pages.clear()
    site.after(2)
    for name in site.cluster.names:
        assert [(row["state"], row["by"]) for row in site.rows(name)] == [("skipped", on)]
    assert site.complaints() == []
    for name in site.cluster.names:
        site.cluster.restart(name)
    assert site.after(400) == []
    site.mend_api()
    site.cluster.restart("n3")
    site.after()
    site.cluster.fail("n3")
    assert site.after() == ["up n3", "down n3"]


def test_a_member_that_has_missed_a_skip_learns_of_it_without_a_call(start):
    site = failing(start(4), "n3")
    site.shut_down("n1")
    site.change("skip", "n3", on="n2")
    site.callers.clear()
    site.cluster.restart("n1")
    site.after(100)
    assert (site.callers, site.listed("n1")) == ([], [("member-down", "n3", "skipped")])


def test_a_skip_ends_the_page_for_one_host_only(start):
    site = failing(start(5), "n3", "n4")
    site.change("skip", "n3", on="n2")
    site.mend_api()
    assert site.after(200) == ["down n4"]


@pytest.mark.parametrize("succeeds", [False, True])
def test_a_call_that_is_skipped_while_it_runs_is_not_repeated(start, succeeds):
    site = start(3, None)
    site.load(on="n1", hook_timeout="10m")
    site.holds = lambda caller: True
    failing(site, "n3", seconds=40)
    assert site.listed("n1") == [("member-down", "n3", "running")]
    site.change("skip", "n3", on="n1")
    site.after(5)
    site.holds = lambda caller: False
    site.refuses = lambda caller, hosts: not succeeds
    site.after(200)
    assert site.callers == ["n1"]


@both_forms
def test_a_retry_need_not_wait_for_the_next_repeat(start, form):
    site = failing(start(3, form), "n3", seconds=400)
    site.mend_api()
    assert site.change("retry", "n3", on="n2")["Refused"] == {}
    assert (site.after(5), site.callers[-1]) == (["down n3"], "n2")
    assert site.listed("n1") == [("member-down", "n3", "handled")]
    site.cluster.restart("n3")
    assert site.after(400) == DOWN_UP


@pytest.mark.parametrize(("action", "state"), [("retry", "handled"), ("skip", "skipped")])
def test_the_results_name_the_member_that_has_ended_a_failed_page(start, action, state):
    site = failing(start(3, "script"), "n3", seconds=400)
    site.mend_api()
    site.change(action, "n3", on="n2")
    site.after(5)
    for name in "n1", "n2":
        for _ in "before", "after":
            (row,) = site.rows(name, since=3600)
            assert (row["state"], row["by"]) == (state, "n2")
            assert row["attempts"] == site.callers.count(name)
            site.cluster.restart(name)


@pytest.mark.parametrize("end", ["return", "skip"])
def test_a_postponed_page_that_has_ended_holds_up_no_other(start, end):
    def postpone_n3(caller, hosts):
        if hosts == ["n3"]:
            raise RetryLater(3600)

    site = start(4, None)
    site.load(on=["n1", "n2"], kinds=["down"])
    site.refuses = postpone_n3
    site.crash("n3")
    site.after(60)
    assert sorted(site.callers) == ["n1", "n2"]
    if end == "return":
        site.cluster.simulation.restart("n3")
    else:
        site.change("skip", "n3", on="n1")
    site.after(10)
    site.crash("n1")
    assert site.after(40) == ["down n1"]


def test_a_reload_that_removes_the_handler_ends_the_repeats(start):
    site = failing(start(3, "script"), "n3", seconds=100)
    site.cluster.reload("pager", on=site.cluster.names, once=True, handlers=["user=log"])
    site.callers.clear()
    site.after(400)
    assert (site.callers, site.listed("n1"), site.complaints()) == ([], [], [])


@both_forms
def test_the_mailbox_stores_a_notice_only_as_a_result(start, tmp_path, form):
    site = start(3, form, table={"durable": True, "event_retries": 1}, state_dir=str(tmp_path))
    failing(site, "n3")
    site.holds = lambda caller: True
    site.change("retry", "n3", on="n1")
    site.after(3)
    site.crash("n1")
    assert not (tmp_path / "pager/set-aside.jsonl").exists()
    with closing(sqlite3.connect(tmp_path / "pager/mailbox.sqlite")) as journal:
        tables = journal.execute("SELECT name FROM sqlite_master WHERE type = 'table'").fetchall()
        stored = {name: journal.execute(f"SELECT * FROM {name}").fetchall() for (name,) in tables}
    assert [name for name in stored if "member-down" in str(stored[name])] == ["results"]
