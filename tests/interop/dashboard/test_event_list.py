"""The list of events is read from the member's results, and says how each event has ended there."""

import json
import signal
from pathlib import Path
from urllib.request import Request, urlopen

import pytest
from playwright.sync_api import expect

from plugins.http.events import HISTORY_MAX
from tests.end_to_end.processes import LOCAL, Agents, all_see, until
from tests.interop.dashboard.pages import PHONE, Dashboard, line, log_in, open_outcome, serfctl

pytestmark = [pytest.mark.interop, pytest.mark.daemon]


@pytest.fixture
def handlers() -> list[str]:
    return ['user:deploy=read -r v; while [ -e "hold.$v" ]; do sleep 0.05; done; [ ! -e bad.$v ]']


def stop(dashboard: Dashboard) -> None:
    dashboard.agent.signal(signal.SIGTERM)
    dashboard.agent.exit_code()


def test_each_line_says_how_its_event_has_ended_here(
    dashboard: Dashboard, agents: Agents, tmp_path: Path
) -> None:
    dashboard.agent.join(agents.start("serfd", "web1", LOCAL))
    (tmp_path / "bad.v2").touch()
    for event in ("deploy v1", "deploy v2", "dpeloy v3", "-node web1 deploy v4"):
        serfctl(dashboard.agent, "event", "-wait", *event.split())
    page = dashboard.open("events", setup=lambda new: new.set_viewport_size(PHONE))
    endings = page.locator(".events .ending")
    ended = ["for other members", "no handler here", "failed in script", "handled by script"]
    expect(endings).to_have_text(ended)
    colors = endings.evaluate_all("all => all.map((each) => getComputedStyle(each).color)")
    assert colors[1] != colors[2] != colors[3]
    assert page.evaluate("document.documentElement.scrollWidth <= innerWidth")
    (tmp_path / "hold.v5").touch()
    try:
        for version in ("v5", "v6"):
            serfctl(dashboard.agent, "event", "-coalesce=false", "deploy", version)
        expect(endings).to_have_text(["waiting for script", "running in script", *ended])
    finally:
        (tmp_path / "hold.v5").unlink()
    expect(endings).to_have_text(["handled by script", "handled by script", *ended])
    page.get_by_label("Filter events").fill("deploy failed")
    expect(page.locator(".events li")).to_have_count(1)


def test_the_list_and_its_links_outlast_a_reload_and_a_restart(
    dashboard: Dashboard, tmp_path: Path
) -> None:
    (tmp_path / "bad.v2").touch()
    for version in ("v1", "v2"):
        serfctl(dashboard.agent, "event", "-wait", "deploy", version)
    page = dashboard.open("events")
    open_outcome(page, "handled")
    good = page.url.partition("#")[2]
    page.keyboard.press("Escape")
    open_outcome(page, "failed")
    bad = page.url.partition("#")[2]
    times = "all => all.map((each) => each.dateTime.slice(0, 19))"
    arrivals = page.locator(".events .user time").evaluate_all(times)
    page.close()

    def check(*sentences: str) -> None:
        page = dashboard.open("events")
        log_in(page, "read")
        expect(page.locator(".events .user > span")).to_have_text(sentences)
        assert page.locator(".events .user time").evaluate_all(times) == arrivals
        for link, summary in ((good, "Succeeded: 1 handled"), (bad, "Failed: 1 failed")):
            page.goto(f"{dashboard.url}#{link}")
            expect(page.get_by_role("dialog").locator("h3")).to_have_text(summary)
            expect(page.get_by_role("dialog").locator("h2")).to_contain_text("event deploy")
        page.close()

    config = tmp_path / "lb1.toml"
    config.write_text(config.read_text().replace('anonymous = "read"', 'anonymous = "write"'))
    serfctl(dashboard.agent, "reload")
    assert dashboard.agent.log().count("serving at") == 2
    check("event deploy: v2", "event deploy: v1")
    stop(dashboard)
    dashboard.agent.restart()
    check("event deploy: v2", "event deploy")  # only a failed event keeps its payload


def test_an_event_that_the_member_has_missed_does_not_look_new(
    dashboard: Dashboard, agents: Agents
) -> None:
    web = agents.start("serfd", "web1", LOCAL)
    dashboard.agent.join(web)
    serfctl(web, "event", "-wait", "purge")
    stop(dashboard)
    serfctl(web, "event", "deploy", "v1")
    dashboard.agent.restart()
    all_see([web], lb1="alive")
    page = dashboard.open("events")
    expect(line(page, "event deploy").locator("time")).to_have_text("earlierarrived late")
    expect(line(page, "event purge").locator("time")).to_have_text("earlier")
    serfctl(dashboard.agent, "event", "fresh")
    expect(line(page, "event fresh").locator("time")).to_contain_text("ago")
    expect(open_outcome(page, "event deploy")).to_contain_text("Arrived late")


def test_the_pages_own_queries_push_nothing_off_the_list(dashboard: Dashboard) -> None:
    def ask(name: str) -> None:
        body = json.dumps({"name": name, "timeout": "1ms"}).encode()
        headers = {"Authorization": "Bearer write", "Content-Type": "application/json"}
        with urlopen(Request(f"{dashboard.url}v1/query", body, headers)) as answer:
            answer.read()

    def events_so_far() -> int:
        with urlopen(f"{dashboard.url}v1/status") as answer:
            return int(json.load(answer)["last_event"].partition("-")[2])

    serfctl(dashboard.agent, "event", "-wait", "deploy", "v1")
    ask("load")
    flooded = events_so_far() + HISTORY_MAX
    for _ in range(HISTORY_MAX + 1):
        ask("_checks")
    until("the plugin has heard the queries", lambda: events_so_far() > flooded)
    page = dashboard.open("events")
    sentences = page.locator(".events :is(.user, .query) > span")
    expect(sentences).to_have_text(["query load from lb1", "event deploy"])


def test_problems_names_a_silent_failure_also_after_a_restart(
    dashboard: Dashboard, tmp_path: Path
) -> None:
    (tmp_path / "bad.v1").touch()
    serfctl(dashboard.agent, "event", "-wait", "deploy", "v1")
    page = dashboard.open("problems")
    expect(page.get_by_role("region", name="Problems")).to_contain_text("deploy")
    expect(page.locator("h1")).to_have_text("1 warning")
    stop(dashboard)
    dashboard.agent.restart()
    page.reload()
    expect(page.get_by_role("region", name="Problems")).to_contain_text("deploy")
