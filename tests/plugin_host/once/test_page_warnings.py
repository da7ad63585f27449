"""A failed page is a warning until any member's page succeeds, or an operator skips it."""

import pytest
from twisted.internet.task import deferLater

from serfd.plugin_host.once.notices import UNTRUE
from tests.plugin_host.once.pagers import start
from tests.plugins.script.script_host import result

__all__ = ["start"]
pytestmark = pytest.mark.slow
ON_BOTH = {"n1": ["pager member-down"], "n2": ["pager member-down"]}


def with_failed_page(site, seconds=40):
    site.break_api()
    site.crash("n3")
    site.after(seconds)
    assert site.warnings() == ON_BOTH
    return site


@pytest.fixture
def after_return(start):
    """n3 is back before its page has got out, and the pager has no hook for returns."""
    site = start(3, None)
    site.load(on=["n1", "n2"], kinds=["down"])
    with_failed_page(site)
    site.cluster.restart("n3")
    site.mend_api()
    assert (site.after(60), site.warnings()) == ([], ON_BOTH)
    return site


@pytest.mark.parametrize("form", ["hooks", "script"])
def test_no_warning_stays_after_a_repeat_has_got_the_page_out(start, form):
    site = with_failed_page(start(3, form), seconds=30)
    site.mend_api()
    assert (site.after(20), site.complaints()) == (["down n3"], [])


def test_a_page_whose_script_hangs_is_a_warning(start):
    site = start(3, "script")
    site.run_script = lambda machine, *_, **__: deferLater(machine.reactor, 90, result)
    site.crash("n3")
    site.after(30)
    assert site.warnings() == {}
    site.after(40)
    (complaint,) = (text for text in site.complaints() if "held up" in text)
    assert "member-down of n3" in complaint
    assert list(site.warnings().values()) == [["pager queue"]]
    site.after(60)
    assert site.complaints() == []


def test_a_retry_on_all_members_sends_one_page(start):
    site = with_failed_page(start(3, "script"), seconds=200)
    site.mend_api()
    site.callers.clear()
    assert sorted(site.change_on_all("retry", "member-down")["Done"]) == ["n1", "n2"]
    assert (site.after(5), len(site.callers), site.complaints()) == (["down n3"], 1, [])


def test_a_member_that_was_cut_off_learns_that_the_page_is_out(start):
    site = start(4)
    site.break_api()
    site.crash("n3")
    site.after(40)
    with site.cluster.partition("n4"):
        site.mend_api()
        site.change("retry", "n3", on="n1")
    assert (site.after(40).count("down n3"), site.warnings()) == (1, {})


def test_the_warning_outlasts_the_outage_until_another_page_succeeds(after_return):
    site = after_return
    site.crash("n3")
    assert (site.after(), site.complaints()) == (["down n3"], [])


def test_the_warning_of_an_untrue_page_outlasts_a_restart(after_return):
    site = after_return
    site.cluster.restart("n1")
    assert (site.after(60), site.warnings()) == ([], ON_BOTH)
    site.crash("n3")
    assert (site.after(60), site.complaints()) == (["down n3"], [])


def test_a_skip_of_an_untrue_page_ends_all_its_warnings_and_no_later_page(after_return):
    site = after_return
    site.change("skip", "n3", on="n1")
    site.after(1)
    assert site.complaints() == []
    site.crash("n3")
    assert site.after() == ["down n3"]


def test_an_untrue_page_is_not_retried(after_return):
    site = after_return
    (why,) = site.change("retry", "n3", on="n1")["Refused"].values()
    assert (why, site.after(5)) == (UNTRUE, [])
