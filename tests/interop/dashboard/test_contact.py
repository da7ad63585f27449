"""The dashboard shows data as current only while the daemon has just confirmed it."""

import signal
from urllib.request import Request, urlopen

import pytest
from playwright.sync_api import Page, expect

from plugins.http.access import SESSIONS_MAX
from serfd.client import connect
from tests.end_to_end.processes import LOCAL, Agents, until
from tests.interop.dashboard.pages import Dashboard, log_in, row, submit

pytestmark = [pytest.mark.interop, pytest.mark.daemon]

NOTICE_TIME = 15_000
"""Milliseconds within which the page must tell that its daemon is silent."""
GREEN = """() => [...document.querySelectorAll("body *")].filter((element) =>
    element.checkVisibility() && [null, "::before"].some((part) => {
        const { color, borderLeftColor, fill } = getComputedStyle(element, part);
        return [color, borderLeftColor, fill].includes("rgb(26, 127, 55)");
    })).length"""
HIDE = """(hidden) => {
    Object.defineProperty(document, "hidden", { value: hidden, configurable: true });
    document.dispatchEvent(new Event("visibilitychange"));
    return document.querySelector(".connection").textContent;
}"""
"""Hides or shows a tab, which a browser without windows never does; returns what it says then."""
SILENCE_FIRST_STREAM = """
const realFetch = fetch;
let streams = 0;
window.fetch = async (path, options) => {
    const answer = await realFetch(path, options);
    if (!path.startsWith("v1/events?") || streams++) return answer;
    const transform = (piece, next) => window.isSilent || next.enqueue(piece);
    return new Response(answer.body.pipeThrough(new TransformStream({ transform })));
};"""
"""Drops what the first stream brings while `isSilent`, as a firewall that has forgotten it."""


def expect_live(page: Page) -> None:
    expect(page.locator(".connection")).to_have_text("live")


def expect_only_the_form(page: Page) -> None:
    expect(page.get_by_role("heading", name="Token")).to_be_visible()
    expect(page.locator(".connection")).to_have_text("log in with a token")
    assert "lb1" not in page.content()


def end_all_sessions(dashboard: Dashboard) -> None:
    """End the sessions in the daemon while the browser keeps its cookie."""
    headers = {"Content-Type": "application/json"}
    for _ in range(SESSIONS_MAX):
        urlopen(Request(f"{dashboard.url}v1/session", b'{"token": "read"}', headers)).close()


@pytest.mark.parametrize("anonymous", ["none"])
def test_a_page_whose_session_has_ended_shows_only_the_form(dashboard: Dashboard) -> None:
    with connect(dashboard.agent.rpc_addr) as client:
        client.register("shop", check={"ttl": "1h", "status": "passing"})
        page = dashboard.open("services")
        submit(page, "Token", token="read")
        expect(page.locator(".summary")).to_contain_text("shop 1 of 1 healthy")
        expect(page.locator(".login")).to_be_hidden()
        end_all_sessions(dashboard)
        client.report("shop", "critical")
    expect_only_the_form(page)
    submit(page, "Token", token="read")
    expect(page.locator(".summary")).to_contain_text("shop 0 of 1 healthy")


@pytest.mark.parametrize("anonymous", ["none"])
def test_all_tabs_follow_a_login_and_a_logout(dashboard: Dashboard) -> None:
    other = dashboard.open("members/lb1")
    page = dashboard.open("members")
    submit(page, "Token", token="read")
    expect(other.locator("dialog[open]")).to_contain_text("alive")
    expect(other.locator(".login")).to_be_hidden()
    page.get_by_role("button", name="Log out").click()
    expect_only_the_form(other)


@pytest.mark.long
def test_nothing_is_green_while_the_daemon_is_stopped(dashboard: Dashboard) -> None:
    tabs = [dashboard.open(view) for view in ("problems", "services", "members/lb1")]
    problems, _, dialog = tabs
    expect(problems.locator("h1")).to_have_text("No problems")
    for tab in tabs:
        tab.wait_for_function(f"() => ({GREEN})() > 1")
    dashboard.agent.signal(signal.SIGSTOP)
    expect(problems.locator("body > .notice")).to_contain_text("not current", timeout=NOTICE_TIME)
    expect(problems.locator("h1")).to_have_text("Unknown what is down")
    expect(dialog.locator("dialog[open] .notice")).to_contain_text("This node does not answer")
    for tab in tabs:
        expect(tab.locator(".alarm")).to_have_text("Unknown what is down")
        assert tab.evaluate(GREEN) == 0
    dashboard.agent.signal(signal.SIGCONT)
    expect(problems.locator("h1")).to_have_text("No problems")
    for tab in tabs:
        expect_live(tab)
        expect(tab.locator("body > .notice")).to_be_hidden()


@pytest.mark.long
def test_the_page_notices_lost_packets_and_their_end(dashboard: Dashboard) -> None:
    page = dashboard.open("problems")
    expect(page.locator("h1")).to_have_text("No problems")
    is_dropping = True
    page.route("**/v1/**", lambda route: None if is_dropping else route.continue_())
    expect(page.locator("body > .notice")).to_contain_text("not current", timeout=NOTICE_TIME)
    expect(page.locator("h1")).to_have_text("Unknown what is down")
    is_dropping = False
    expect(page.locator("h1")).to_have_text("No problems")


@pytest.mark.long
def test_a_survey_that_hangs_ends_the_all_clear(dashboard: Dashboard) -> None:
    page = dashboard.open("problems")
    expect(page.locator("h1")).to_have_text("No problems")
    page.route("**/v1/cluster", lambda route: None)
    expect(page.get_by_text("No problems")).to_have_count(0, timeout=NOTICE_TIME + 3000)
    expect_live(page)


@pytest.mark.long
def test_a_stream_that_has_died_silently_is_replaced(dashboard: Dashboard) -> None:
    page = dashboard.open("members", setup=lambda new: new.add_init_script(SILENCE_FIRST_STREAM))
    expect_live(page)
    page.evaluate("window.isSilent = true")
    with connect(dashboard.agent.rpc_addr) as client:
        client.tags({"rack": "seven"})
    expect(row(page, "lb1")).to_contain_text("seven", timeout=NOTICE_TIME)


@pytest.mark.long
def test_a_page_that_gets_no_stream_says_so(dashboard: Dashboard) -> None:
    page = dashboard.open(setup=lambda new: new.route("**/v1/events?*", lambda route: None))
    expect(page.locator("body > .notice")).to_contain_text("events do not arrive")
    expect(page.get_by_text("No problems")).to_have_count(0)


@pytest.mark.parametrize(
    ("path", "status", "notice"),
    [
        ("services?*", 429, "A proxy reports status 429"),
        ("status", 200, "Something else has answered"),
    ],
)
def test_the_json_of_a_proxy_confirms_nothing(
    dashboard: Dashboard, path: str, status: int, notice: str
) -> None:
    page = dashboard.open("problems")
    expect(page.locator("h1")).to_have_text("No problems")
    page.route(f"**/v1/{path}", lambda route: route.fulfill(status=status, json={"message": "no"}))
    with connect(dashboard.agent.rpc_addr) as client:
        client.tags({"rack": "seven"})
    expect(page.locator("body > .notice")).to_contain_text(notice, timeout=NOTICE_TIME)
    expect(page.locator("h1")).to_have_text("Unknown what is down")


def test_all_tabs_follow_a_session_that_has_the_right_of_anybody(dashboard: Dashboard) -> None:
    page = dashboard.open("members")
    expect_live(page)
    with page.expect_request("**/v1/events?*since="):
        log_in(page, "read")
    with page.expect_event("load"):
        dashboard.open("members").get_by_role("button", name="Log out").click()


def test_an_odd_request_for_a_job_does_not_break_the_stream(dashboard: Dashboard) -> None:
    with connect(dashboard.agent.rpc_addr) as client:
        client.event("run", b'{"job": {"toString": 1}}')
    expect_live(dashboard.open("events"))


def test_a_hidden_tab_hands_the_stream_on(dashboard: Dashboard) -> None:
    first = dashboard.open("members")
    expect_live(first)
    second = dashboard.open("members")
    expect_live(second)
    with second.expect_request("**/v1/events?*"):
        first.evaluate(HIDE, True)
    with connect(dashboard.agent.rpc_addr) as client:
        client.tags({"rack": "seven"})
    expect(row(second, "lb1")).to_contain_text("seven")


def test_a_page_is_not_current_when_its_computer_wakes_up(dashboard: Dashboard) -> None:
    page = dashboard.open("problems")
    expect(page.locator("h1")).to_have_text("No problems")
    page.evaluate(HIDE, True)
    wake_up = "const now = Date.now; Date.now = () => now() + 3600_000;"
    assert page.evaluate(f"() => {{ {wake_up} return ({HIDE})(false); }}") == "connecting …"
    expect(page.locator("h1")).to_have_text("No problems")
    expect_live(page)


def test_a_failure_shows_before_the_next_survey(dashboard: Dashboard, agents: Agents) -> None:
    web1, web2 = (agents.start("serfd", name, LOCAL) for name in ("web1", "web2"))
    for each in (web1, web2):
        dashboard.agent.join(each)
    page = dashboard.open("problems")
    expect(page.locator(".verdict")).to_contain_text("No problems3 of 3")
    healthy = page.request.get(f"{dashboard.url}v1/cluster").body()
    page.route("**/v1/cluster", lambda route: route.fulfill(body=healthy))
    web1.kill()
    expect(page.locator("h1")).to_have_text("1 failed member")


@pytest.mark.long
def test_a_member_that_has_failed_before_a_restart_has_a_row(
    dashboard: Dashboard, agents: Agents
) -> None:
    web1, web2 = (agents.start("serfd", name, LOCAL) for name in ("web1", "web2"))
    for each in (web1, web2):
        dashboard.agent.join(each)
    page = dashboard.open("members")
    until("web2 knows web1", lambda: "web1" in web2.statuses())
    web1.kill()
    until("web2 sees the failure", lambda: web2.statuses()["web1"] == "failed")
    dashboard.agent.kill()
    dashboard.agent.restart()
    dashboard.agent.join(web2)
    assert "web1" not in dashboard.agent.statuses()
    for tab in (dashboard.open("members"), page):
        expect_live(tab)
        expect(tab.locator(".alarm")).to_have_text("1 failed member")
        expect(tab.get_by_role("button", name="1 failed")).to_be_visible()
        expect(row(tab, "web1")).to_contain_text("failed")
    log_in(page, "admin")
    row(page, "web1").click()
    page.get_by_role("button", name="Forget").click()
    page.locator(".question").get_by_role("button", name="Forget").click()
    expect(row(page, "web1")).to_have_count(0)


def test_an_open_dialog_follows_the_output_of_a_check(dashboard: Dashboard) -> None:
    with connect(dashboard.agent.rpc_addr) as client:
        client.register("shop", check={"ttl": "1h"})
        client.report("shop", "critical", "the disk is slow")
        output = dashboard.open("members/lb1").locator("dialog pre")
        expect(output).to_contain_text("the disk is slow")
        client.report("shop", "critical", "the disk is gone")
        expect(output).to_contain_text("the disk is gone")


@pytest.mark.parametrize("anonymous", ["none"])
def test_the_log_appears_after_a_login(dashboard: Dashboard) -> None:
    page = dashboard.open("node")
    submit(page, "Token", token="read")
    expect(page.locator(".log span", has_text="serving at")).to_have_count(1)


def test_the_log_has_each_line_once_after_a_new_connection(dashboard: Dashboard) -> None:
    page = dashboard.open("node")
    log_in(page, "read")
    started = page.locator(".log span", has_text="serving at")
    expect(started).to_have_count(1)
    config = dashboard.agent.folder / "lb1.toml"
    config.write_text(config.read_text().replace('anonymous = "read"', 'anonymous = "write"'))
    dashboard.agent.signal(signal.SIGHUP)  # the plugin restarts, and the daemon keeps its log
    expect(started.nth(1)).to_be_attached()
    lines = page.locator(".log span").all_text_contents()
    assert lines.count(lines[0]) == 1
