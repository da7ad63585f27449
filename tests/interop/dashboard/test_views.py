"""What the views of the dashboard show, and what their buttons do."""

import threading
from collections.abc import Iterator, Mapping
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import pytest
from playwright.sync_api import Browser, Page, expect

from serfd.client import connect
from tests.end_to_end.processes import (
    LOCAL,
    SERFCTL,
    Agents,
    free_port,
    run,
    until,
)
from tests.interop.dashboard.pages import (
    HOSTILE,
    TIMEOUT,
    Dashboard,
    log_in,
    row,
    showing,
    submit,
    url_of,
)

pytestmark = [pytest.mark.interop, pytest.mark.daemon]


def test_members_come_and_go_live_in_every_tab(dashboard: Dashboard, agents: Agents) -> None:
    tabs = [dashboard.open() for _ in range(8)]
    for tab in tabs:
        expect(row(tab, "lb1")).to_be_visible()
    other = agents.start("serfd", "web1", LOCAL, "-tag=role=web")
    dashboard.agent.join(other)
    for tab in tabs:
        expect(row(tab, "web1")).to_contain_text("alive")
    other.kill()
    for tab in tabs:
        expect(row(tab, "web1")).to_contain_text("failed")
        expect(tab.get_by_role("button", name="1 failed")).to_be_visible()


def test_the_dashboard_passes_by_plugins_named_like_its_paths(dashboard: Dashboard) -> None:
    headers: dict[str, Mapping[str, str]] = {}

    def listen(page: Page) -> None:
        page.on("request", lambda it: headers.update({it.url.partition("?")[0]: it.headers}))

    page = dashboard.open("events", setup=listen)
    expect(page.locator(".events li").first).to_be_visible()
    for path in ("v1/services", "v1/history"):
        while dashboard.url + path not in headers:
            page.wait_for_event("request")
        assert "x-serfd-builtin" in headers[dashboard.url + path]


def test_names_and_tags_are_shown_as_text(dashboard: Dashboard, agents: Agents) -> None:
    other = agents.start(
        "serfd", HOSTILE, LOCAL, "-tag=<b>x</b>=</script><script>alert(2)</script>"
    )
    dashboard.agent.join(other)
    page = dashboard.open()
    expect(row(page, HOSTILE)).to_be_visible()
    row(page, HOSTILE).click()
    expect(page.locator("dialog h2")).to_have_text(HOSTILE)
    page.goto(f"{dashboard.url}#events")
    assert page.locator("main img").count() == 0


@pytest.mark.long
def test_a_failing_check_shows_in_every_view(dashboard: Dashboard, agents: Agents) -> None:
    check = {"ttl": "1h", "status": "passing"}
    services = {"web": {"port": 80, "tags": [HOSTILE], "check": check}, "api": {"port": 81}}
    long_tag = f"-tag=long={'x' * 300}"
    other = agents.start("serfd", "h3", LOCAL, long_tag, config={"services": services})
    dashboard.agent.join(other)
    page = dashboard.open()
    expect(row(page, "h3").locator(".state")).to_have_text("passing")
    expect(page.get_by_role("columnheader", name="Health")).to_be_visible()
    expect(row(page, "h3").locator(".tag")).to_be_in_viewport(ratio=1)
    with connect(other.rpc_addr) as client:
        client.report("web", "critical", HOSTILE)
    expect(row(page, "h3").locator(".state")).to_have_text("1 of 2 critical")
    colour = "dot => getComputedStyle(dot, '::before').color"
    assert row(page, "h3").locator(".status").evaluate(colour) == "rgb(207, 34, 46)"
    page.get_by_role("link", name="1 service down").click()
    expect(page.locator("service-list .row .name")).to_have_text(["web", "api", "lb"])
    page.get_by_role("button", name="web 0 of 1 healthy").click()
    expect(page.locator("service-list .row")).to_have_count(1)
    page.locator("service-list .row").click()
    expect(page.locator("dialog pre")).to_have_text(f"service:web critical: {HOSTILE}")
    page.get_by_role("button", name="Close").click()
    page.get_by_role("link", name="Events").click()
    expect(page.get_by_text("h3: instance web passing → critical")).to_be_visible()


@pytest.mark.long
def test_a_problem_of_the_node_is_shown_and_stays_in_the_timeline(dashboard: Dashboard) -> None:
    with connect(dashboard.agent.rpc_addr) as client:
        client.register("db", check={"ttl": "1h"})
        client.report("db", "critical", HOSTILE)
        page = dashboard.open("events")
        expect(page.locator(".problems")).to_contain_text(HOSTILE)
        client.deregister("db")
    expect(page.locator(".problems li")).to_have_count(0, timeout=30_000)
    expect(page.locator(".events .critical", has_text=HOSTILE)).to_be_visible()


def test_the_resources_of_other_members_are_shown(dashboard: Dashboard, agents: Agents) -> None:
    thing = {"gained": ["true"], "tags": {"role": "db"}}
    config = {"tags": {"role": "db"}, "plugins": {"owner": {"things": {"backup": thing}}}}
    other = agents.start("serfd", HOSTILE, LOCAL, config=config)
    dashboard.agent.join(other)
    page = dashboard.open("owners")
    expect(page.locator("owner-list .row .host")).to_have_text(HOSTILE)
    expect(page.locator("owner-list .row .state")).to_have_text("held")
    expect(page.locator("owner-list .row .tag")).to_have_text(HOSTILE)


def test_a_filter_selects_by_name_address_and_tags(dashboard: Dashboard, agents: Agents) -> None:
    for name in ("web1", "web2"):
        dashboard.agent.join(agents.start("serfd", name, LOCAL, f"-tag=disk={name}-ssd"))
    page = dashboard.open()
    expect(page.locator(".row")).to_have_count(3)
    search = page.get_by_label("Filter members")
    search.fill("disk=web2")
    expect(page.locator(".row .name")).to_have_text(["web2"])
    search.fill("role=lb alive")
    expect(page.locator(".row .name")).to_have_text(["lb1"])
    search.fill("nobody")
    expect(page.get_by_text("No member matches")).to_be_visible()


def test_a_filter_of_5000_members_builds_one_page_of_rows_a_key(
    dashboard: Dashboard,
) -> None:
    members = [
        {
            "name": f"n{number:04}", "address": f"10.0.0.7:{number}", "status": "alive",
            "tags": {"role": "web", "rack": str(number % 40)},
        }
        for number in range(5000)
    ]  # fmt: skip
    page = dashboard.open(setup=showing(members))
    expect(page.get_by_role("button", name="5000 alive")).to_be_visible()
    page.locator(".row").last.scroll_into_view_if_needed()
    expect(row(page, "n0100")).to_be_attached()
    page.evaluate("""() => {
        window.built = new Set();
        new MutationObserver((changes) => changes.forEach((change) =>
            change.addedNodes.forEach((node) => node.matches?.(".row") && built.add(node))
        )).observe(document.body, { childList: true, subtree: true });
    }""")
    text = "rack=17 n49"
    page.get_by_label("Filter members").press_sequentially(text)
    expect(page.locator(".row .name")).to_have_text(["n4937", "n4977"])
    assert 2 <= page.evaluate("built.size") <= 60 * len(text)


def test_everything_can_be_read_on_a_phone(dashboard: Dashboard) -> None:
    members = [
        {
            "name": name, "address": "10.0.0.7:7946", "status": "alive",
            "coordinate": {"vec": [place, 0.001, 0.0]},
        }
        for name, place in {"lb1": 0.0, "web1": 0.002, "web2": 0.004}.items()
    ]  # fmt: skip

    def setup(page: Page) -> None:
        page.set_viewport_size({"width": 360, "height": 640})
        showing(members)(page)

    page = dashboard.open(setup=setup)
    for text in ("3 alive", "0 failed", "0 leaving", "0 left"):
        expect(page.get_by_role("button", name=text)).to_be_in_viewport(ratio=1)
    expect(page.get_by_role("link", name="Send")).to_be_in_viewport(ratio=1)
    page.goto(f"{dashboard.url}#map")
    for member in members:
        name = page.locator("cluster-map text", has_text=str(member["name"]))
        expect(name).to_be_in_viewport(ratio=1)
        box = until("the map is not being redrawn", name.bounding_box)
        assert box["height"] > 12


def test_the_page_recovers_when_the_daemon_was_restarted(dashboard: Dashboard) -> None:
    page = dashboard.open()
    connection = page.locator(".connection")
    expect(connection).to_have_text("live")
    dashboard.agent.kill()
    expect(connection).to_have_text("connecting …")
    dashboard.agent.restart()
    expect(connection).to_have_text("live")
    expect(row(page, "lb1")).to_be_visible()


def test_every_view_shows_something(dashboard: Dashboard) -> None:
    for view, text in {
        "events": "started", "map": "There is a map", "node": "health score", "send": "Send event",
    }.items():  # fmt: skip
        page = dashboard.open(view)
        expect(page.locator("main > :not([hidden])")).to_contain_text(text)


@pytest.mark.parametrize("anonymous", ["none"])
def test_a_page_without_access_asks_for_a_token(dashboard: Dashboard) -> None:
    page = dashboard.open()
    connection = page.locator(".connection")
    expect(connection).to_have_text("log in with a token")
    expect(submit(page, "Token", token="wrong")).to_have_text("This token is not valid.")
    expect(submit(page, "Token", token="read")).to_have_text("Logged in.")
    expect(connection).to_have_text("live")


def test_an_event_can_be_sent_with_a_token(dashboard: Dashboard) -> None:
    page = dashboard.open("send")
    expect(submit(page, "Event", name="deploy")).to_have_text("Log in with a token first.")
    expect(submit(page, "Token", token="write")).to_have_text("Logged in.")
    expect(submit(page, "Event", name="deploy", payload="1.2")).to_have_text("Sent deploy.")
    page.goto(f"{dashboard.url}#events")
    expect(page.get_by_text("event deploy: 1.2")).to_be_visible()


def agree(page: Page, verb: str) -> Any:
    """Answer the open question; return where the progress and the outcome appear."""
    page.locator(".question").get_by_role("button", name=verb, exact=True).click()
    return page.locator(".question output")


def test_it_opens_with_the_problems_of_all_members_if_there_are_any(
    dashboard: Dashboard, agents: Agents
) -> None:
    other = agents.start("serfd", "web1", LOCAL)
    dashboard.agent.join(other)
    expect(dashboard.open()).to_have_url(f"{dashboard.url}#members")
    with connect(other.rpc_addr) as client:
        client.register("shop", check={"ttl": "1h"})
        client.report("shop", "critical", HOSTILE)
        page = dashboard.open()
        expect(page).to_have_url(f"{dashboard.url}#problems")
        expect(page.get_by_role("region", name="Problems")).to_contain_text(HOSTILE)
        expect(page.get_by_role("region", name="Services")).to_contain_text("shop: 0 of 1 healthy")
        client.report("shop", "passing")
    expect(page.locator("h1")).to_have_text("No problems")


@pytest.mark.long
def test_the_badge_and_the_banner_lead_with_the_worst_fault_of_any_member(
    dashboard: Dashboard, agents: Agents, tmp_path: Path
) -> None:
    job = {"command": ["true"], "unsigned": True, "drain": "shop", "healthy_min": 0}
    job |= {"drain_delay": "0s", "healthy_for": "0s"}
    config = {
        "state_dir": str(tmp_path),
        "fail_after": "5s",  # a warning, since it needs three members
        "services": {"shop": {"check": {"ttl": "1h"}}},
        "plugins": {"runner": {"jobs": {"deploy": job}}},
    }
    web = agents.start("serfd", "web1", LOCAL, config=config)
    dashboard.agent.join(web)
    with connect(web.rpc_addr) as client:
        client.report("shop", "passing")
    assert run(str(SERFCTL), "run", f"-rpc-addr={web.rpc_addr}", "deploy").returncode == 0
    page = dashboard.open("deploys")
    page.set_viewport_size({"width": 360, "height": 640})
    badge, first = page.locator(".alarm"), page.locator(".problems li").first
    version = page.get_by_label("Versions of shop").locator(".finding")
    expect(page.locator(".alarm.warning")).to_have_text("1 warning")
    expect(first).to_contain_text("web1: fail_after")
    expect(version).to_have_class("finding passing")
    with connect(web.rpc_addr) as client:
        client.report("shop", "critical")
    expect(badge).to_have_text("1 service down")
    expect(first).to_have_text("shop is down: 0 of 1 healthy")
    for each in (badge, first):
        expect(each).to_be_in_viewport(ratio=1)
    expect(badge).to_have_css("background-color", "rgb(207, 34, 46)")
    expect(version).to_have_class("finding critical")
    dashboard.agent.kill()
    expect(badge).to_have_text("Unknown what is down")


@pytest.mark.long
def test_the_card_of_a_failed_member_says_where_its_resources_are(
    dashboard: Dashboard, agents: Agents
) -> None:
    thing = {"gained": ["true"], "tags": {"role": "db"}, "prefer": ["db1"], "lease": "2s"}
    thing |= {"quorum": "majority of 3", "witnesses": ["lb1"]}
    things = {'"10.0.0.100"': {**thing, "sticky": True}, "backup": thing}
    config = {"tags": {"role": "db"}, "plugins": {"owner": {"things": things}}}
    db1 = agents.start("serfd", "db1", LOCAL, config=config)
    dashboard.agent.join(db1)
    until("db1 holds the address", lambda: "own-10.0.0.100" in dashboard.agent.tags_of("db1"))
    dashboard.agent.join(agents.start("serfd", "db2", LOCAL, config=config))
    db1.kill()
    page = dashboard.open("problems")
    card = page.get_by_role("region", name="Failed members")
    expect(card).to_contain_text("10.0.0.100 is on db2, since ")
    expect(card).to_contain_text("for which it is a candidate: backup is on db2")
    page.goto(f"{dashboard.url}#members/db1")
    page.reload()
    expect(page.locator("dialog[open]")).to_contain_text("10.0.0.100 is on db2")


@pytest.mark.long
def test_a_host_that_is_switched_off_during_maintenance_is_no_fault(
    dashboard: Dashboard, agents: Agents
) -> None:
    web = agents.start("serfd", "web1", LOCAL, config={"services": {"shop": {}}})
    for each in (web, agents.start("serfd", "web2", LOCAL)):
        dashboard.agent.join(each)
    with connect(web.rpc_addr) as client:
        client.drain(force=True, delay=0)
    web.kill()
    page = dashboard.open("problems")
    expect(page.get_by_role("region", name="Switched off")).to_contain_text("web1")
    expect(page.locator("h1")).to_have_text("No problems")
    expect(page.locator(".alarm")).to_be_hidden()
    page.goto(f"{dashboard.url}#members")
    expect(row(page, "web1").locator(".state")).to_have_text("switched off")
    page.goto(f"{dashboard.url}#services/shop")
    expect(page.locator("service-list .row .state")).to_have_text("maint")


def test_a_problem_stands_beneath_its_cause(dashboard: Dashboard, agents: Agents) -> None:
    web1, web2 = (
        agents.start("serfd", name, LOCAL, config={"fail_after": "1s"}) for name in ("web1", "web2")
    )
    for each in (web1, web2):
        dashboard.agent.join(each)
    until("web1 knows web2", lambda: "web2" in web1.statuses())
    web2.kill()
    page = dashboard.open("problems")
    failed = page.get_by_role("region", name="Failed members")
    expect(failed).to_contain_text("As a result, on web1: fail_after is not in effect")
    expect(page.get_by_role("region", name="Problems")).to_have_count(0)


@pytest.mark.long
def test_a_service_that_is_down_does_not_vanish_when_the_daemon_restarts(
    dashboard: Dashboard, agents: Agents
) -> None:
    peer = agents.start("serfd", "web2", LOCAL)
    other = agents.start("serfd", HOSTILE, LOCAL, config={"services": {"shop": {"port": 80}}})
    for each in (peer, other):
        dashboard.agent.join(each)
    with connect(peer.rpc_addr) as client:
        until("web2 has the service", lambda: client.services("shop", stale=True))
    other.kill()
    until("web2 sees the failure", lambda: peer.statuses()[HOSTILE] == "failed")
    dashboard.agent.kill()
    dashboard.agent.restart()
    dashboard.agent.join(peer)
    assert HOSTILE not in dashboard.agent.statuses()
    page = dashboard.open()
    expect(page.locator("h1")).to_contain_text("1 service down")
    expect(page.get_by_role("region", name="Services")).to_contain_text("shop: 0 of 1 healthy")
    expect(page.get_by_role("region", name="Failed members")).to_contain_text(HOSTILE)
    page.get_by_role("link", name="shop").click()
    expect(page.locator("service-list .row .state")).to_have_text(["critical"])


@pytest.mark.long
def test_a_service_that_is_expected_stays_listed_without_an_instance(
    browser: Browser, agents: Agents
) -> None:
    port = free_port()
    config = {
        "expected_instances": {"shop": 3},
        "plugins": {"http": {"listen": [f"127.0.0.1:{port}"]}},
    }
    agent = agents.start("serfd", "lb1", LOCAL, config=config)
    agent.wait_until_ready()
    other_port = free_port()  # of a member that lacks the setting
    served = {"plugins": {"http": {"listen": [f"127.0.0.1:{other_port}"]}}}
    other = agents.start("serfd", "lb2", LOCAL, config=served)
    other.join(agent)
    with browser.new_context() as context:
        dashboard = Dashboard(agent, url_of(port), context)
        summary = dashboard.open("services").locator("service-list .summary")
        expect(summary).to_have_text("shop 0 of 3 healthy")
        problems = dashboard.open("problems")
        expect(problems.locator("h1")).to_have_text("No problems")  # the cluster is starting
        expect(problems.locator("h1")).to_have_text("1 service down", timeout=60_000 + TIMEOUT)
        expect(problems.get_by_role("region", name="Services")).to_contain_text("shop: 0 of 3")
        with connect(agent.rpc_addr) as client:
            client.register("shop", port=80)
        expect(summary).to_have_text("shop 1 of 3 healthy")
        expect(problems.locator("h1")).to_have_text("1 warning")

        # Wherever the shortage is shown, the service is counted against the same number.
        for member, at in ((agent, port), (other, other_port)):
            page = Dashboard(member, url_of(at), context).open("services")
            expect(page.locator(".problems")).to_have_text(
                "lb1: shop has 1 of 3 expected instances"
            )
            expect(page.locator("service-list .summary")).to_have_text("shop 1 of 3 healthy")
        for member, *options in ([agent], [agent, "-all"], [other, "-all"]):
            shown = run(str(SERFCTL), "status", f"-rpc-addr={member.rpc_addr}", *options).stdout
            assert ("1 of 3 expected" in shown, "shop: 1 of 3 healthy" in shown) == (True, True)
    assert dashboard.problems == []


def test_members_services_and_their_events_have_links(dashboard: Dashboard, agents: Agents) -> None:
    name = "a?b=%#c"
    dashboard.agent.join(agents.start("serfd", name, LOCAL, config={"services": {"shop": {}}}))
    page = dashboard.open("members")
    row(page, name).click()
    page.reload()
    expect(page.locator("dialog h2")).to_have_text(name)
    page.get_by_role("link", name="shop").click()
    expect(page).to_have_url(f"{dashboard.url}#services/shop")
    page.reload()
    expect(page.locator("service-list .row .host")).to_have_text([name])
    page.go_back()
    page.get_by_role("link", name="its events").click()
    expect(page.locator(".events li").first).to_contain_text(name)
    expect(page.locator(".events li", has_text="started")).to_have_count(0)
    page.get_by_role("link", name="Show all").click()
    page.get_by_label("Filter events").fill("LB1 started")
    expect(page.locator(".events li")).to_have_count(1)
    page.goto(f"{dashboard.url}#members/100%")
    expect(page.locator("dialog[open]")).to_contain_text("knows no member")
    page.keyboard.press("Escape")
    expect(page).to_have_url(f"{dashboard.url}#members")


@pytest.mark.long
def test_only_an_admin_removes_a_failed_member_and_is_asked_first(
    dashboard: Dashboard, agents: Agents
) -> None:
    other = agents.start("serfd", "web1", LOCAL)
    dashboard.agent.join(other)
    other.kill()
    page = dashboard.open("problems")
    log_in(page, "write")
    failed = page.get_by_role("region", name="Failed members")
    expect(failed).to_contain_text("web1 has failed")
    expect(failed.get_by_role("button")).to_have_count(0)
    page.get_by_role("button", name="Log out").click()
    log_in(page, "admin")
    failed.get_by_role("button", name="Mark as left").click()
    page.keyboard.press("Enter")
    expect(page.locator(".question")).to_have_count(0)
    assert dashboard.agent.statuses()["web1"] == "failed"
    failed.get_by_role("button", name="Mark as left").click()
    expect(agree(page, "Mark as left")).to_have_text("web1 is marked as left.")
    assert dashboard.agent.statuses()["web1"] == "left"
    expect(failed).to_have_count(0)


@pytest.mark.long
def test_an_admin_moves_a_resource(dashboard: Dashboard, agents: Agents) -> None:
    thing = {"gained": ["true"], "tags": {"role": "db"}}
    config = {"tags": {"role": "db"}, "plugins": {"owner": {"things": {"backup": thing}}}}
    for name in ("db1", "db2"):
        dashboard.agent.join(agents.start("serfd", name, LOCAL, config=config))
    page = dashboard.open("owners")
    log_in(page, "admin")
    expect(page.locator("owner-list .row .tag.passing")).to_have_count(2)
    expect(page.locator("owner-list .row .state")).to_have_text("held")
    page.locator("owner-list .row").click()
    page.get_by_role("button", name="Move here").first.click()
    to = page.locator(".question h2").inner_text().removesuffix("?").split()[-1]
    expect(agree(page, "Move")).to_have_text(f"{to} holds backup.")
    expect(page.locator("owner-list .row .host")).to_have_text(to)


@pytest.mark.long
def test_an_admin_drains_and_returns_another_member(dashboard: Dashboard, agents: Agents) -> None:
    config = {"remote_maint": True, "services": {"shop": {}}}
    dashboard.agent.join(agents.start("serfd", "web1", LOCAL, config=config))
    page = dashboard.open("members")
    log_in(page, "admin")
    expect(row(page, "web1").locator(".state")).to_have_text("passing")
    row(page, "web1").click()
    page.get_by_role("button", name="Drain", exact=True).click()
    page.get_by_label("reason").fill(HOSTILE)
    expect(agree(page, "Drain")).to_contain_text("shop")
    expect(page.locator(".question output")).to_have_class("error")
    outcome = agree(page, "Drain anyway")
    expect(outcome).to_contain_text("in flight")
    page.get_by_role("button", name="Hide").click()
    expect(outcome).to_have_text("shop on web1 is drained.")
    page.keyboard.press("Escape")
    page.goto(f"{dashboard.url}#problems")
    drained = page.get_by_role("region", name="In maintenance")
    expect(drained).to_contain_text(f"By admin on lb1: {HOSTILE}")
    drained.get_by_role("button", name="Return").click()
    expect(agree(page, "Return")).to_have_text("shop on web1 is back.")
    expect(drained).to_have_count(0)


def test_an_instance_that_a_tag_implies_has_no_drain_of_its_own(dashboard: Dashboard) -> None:
    with connect(dashboard.agent.rpc_addr) as client:
        client.register("shop")
    page = dashboard.open("members")
    log_in(page, "admin")
    row(page, "lb1").click()
    instances = page.locator("dialog .instance")
    expect(instances.locator(".name")).to_have_text(["lb", "shop"])
    expect(instances.last.get_by_role("button")).to_have_text("Drain")
    expect(instances.first.get_by_role("button")).to_have_count(0)
    expect(page.get_by_role("button", name="Drain member")).to_be_visible()


def test_all_views_show_the_instances_of_an_overdue_member_as_down(
    dashboard: Dashboard, agents: Agents
) -> None:
    config = {"return_timeout": "1s", "services": {"shop": {}, "blog": {}}}
    other = agents.start("serfd", "web1", LOCAL, config=config)
    dashboard.agent.join(other)
    page = dashboard.open("services")
    with connect(other.rpc_addr) as client:
        client.drain("blog", force=True, delay=0)
        client.drain(until_restart=True, force=True, delay=0)  # but no restart follows
    expect(row(page, "shop").locator(".state")).to_have_text("critical")
    expect(row(page, "blog").locator(".state")).to_have_text("maint")
    page.goto(f"{dashboard.url}#problems")
    expect(page.locator("h1")).to_contain_text("1 service down, 1 outage, 1 critical instance")
    page.goto(f"{dashboard.url}#members")
    expect(page.locator("member-list .row .state").first).to_have_text("1 of 2 critical")


class _OtherSite(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.send_response(200)
        self.send_header("Content-Type", "text/html")
        self.end_headers()


@pytest.fixture
def other_site() -> Iterator[str]:
    """An empty page at another port of the same host, for which the browser sends the cookie."""
    with ThreadingHTTPServer(("127.0.0.1", 0), _OtherSite) as server:
        threading.Thread(target=server.serve_forever, args=[0.05]).start()
        yield f"http://127.0.0.1:{server.server_port}/"
        server.shutdown()


def test_another_page_cannot_use_an_admins_login(dashboard: Dashboard, other_site: str) -> None:
    page = dashboard.open("members")
    log_in(page, "admin")
    other, url = page.context.new_page(), f"{dashboard.url}v1/cluster/drain"
    other.goto(other_site)
    post = """([url, mode, type]) => fetch(url, {
        method: "POST", mode, credentials: "include", headers: { "Content-Type": type },
        body: '{"member": "lb1", "force": true}',
    }).then((answer) => answer.text()).then(() => "sent", () => "blocked")"""
    with other.expect_response(url) as simple:
        other.evaluate(post, [url, "no-cors", "text/plain"])
    assert simple.value.status == 403
    assert other.evaluate(post, [url, "cors", "application/json"]) == "blocked"
    with other.expect_console_message(lambda it: "frame-ancestors" in it.text):
        other.set_content(f'<iframe src="{dashboard.url}#members/lb1"></iframe>')
    health = row(page, "lb1").locator(".state")
    expect(health).to_have_text("passing")
    page.evaluate(post, [url, "cors", "application/json"])
    expect(health).to_have_text("maint")


def test_the_page_reads_only_the_instances_that_have_changed(
    dashboard: Dashboard, agents: Agents
) -> None:
    other = agents.start("serfd", "web1", LOCAL, config={"services": {"shop": {}}})
    dashboard.agent.join(other)
    page = dashboard.open("services")
    names = page.locator("service-list .row .name")
    expect(names).to_have_text(["lb", "shop"])
    with connect(other.rpc_addr) as client:
        with page.expect_response(
            lambda it: "v1/services" in it.url and it.json()["nodes"] == ["web1"]
        ):
            client.register("api")
        expect(names).to_have_text(["api", "lb", "shop"])
        client.deregister("api")
    expect(names).to_have_text(["lb", "shop"])


def test_versions_and_deploys_are_shown_as_text(
    dashboard: Dashboard, agents: Agents, tmp_path: Path
) -> None:
    job = {
        "command": ["true", "{version}", "{password}"], "version": "{version}", "unsigned": True,
        "arguments": {"version": ".*", "password": ".*"}, "drain": "shop", "healthy_min": 0,
        "drain_delay": "0s", "healthy_for": "0s",
    }  # fmt: skip
    plugins = {"runner": {"jobs": {"deploy": job}}}
    config = {"state_dir": str(tmp_path), "services": {"shop": {}}, "plugins": plugins}
    web = agents.start("serfd", "web1", LOCAL, config=config)
    dashboard.agent.join(web)
    words = f"-rpc-addr={web.rpc_addr}", "deploy", f"version={HOSTILE}", "password=hunter2"
    assert run("env", "SUDO_USER=ada", str(SERFCTL), "run", *words).returncode == 0
    page = dashboard.open("deploys")
    expect(page.get_by_label("Versions of shop")).to_contain_text(f"{HOSTILE} on web1")
    expect(page.get_by_label("Deploys of shop")).to_contain_text(f"{HOSTILE} succeeded")
    expect(page.get_by_label("Deploys of shop")).to_contain_text("by ada on ")
    listed = run(str(SERFCTL), "deploys", f"-rpc-addr={dashboard.agent.rpc_addr}", "shop").stdout
    assert listed.startswith(f"Versions of shop:\n  web1  {HOSTILE}  ")
    assert ("ada on " in listed, "hunter2" in listed + page.content()) == (True, False)


def test_a_failed_deploy_stays_a_warning_after_a_reload_until_it_is_skipped(
    dashboard: Dashboard, agents: Agents
) -> None:
    rollout = {"plugin": "script", "handlers": ["user:deploy=exit 3"], "wait": True}
    web = agents.start("serfd", "web1", LOCAL, config={"plugins": {"rollout": rollout}})
    dashboard.agent.join(web)
    address = f"-rpc-addr={web.rpc_addr}"
    assert run(str(SERFCTL), "event", address, "-wait", "deploy", "v2").returncode == 1
    run(str(SERFCTL), "reload", address)
    page = dashboard.open("problems")
    expect(page.locator(".finding")).to_contain_text("web1: plugin rollout has a failed event")
    expect(page.locator(".verdict h1")).to_have_text("1 warning")
    expect(dashboard.open("deploys").locator("deploy-list")).to_contain_text("only rolling deploys")
    assert run(str(SERFCTL), "deliveries", address, "-skip=all", "rollout").returncode == 0
    expect(dashboard.open("problems").locator(".verdict h1")).to_have_text("No problems")
