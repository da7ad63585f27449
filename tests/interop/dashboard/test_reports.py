"""What the dashboard says has happened is what has happened, and has no secret."""

import signal
from datetime import UTC, datetime
from pathlib import Path

import pytest
from playwright.sync_api import expect

from serfd.client import connect
from tests.end_to_end.processes import LOCAL, SERFCTL, Agents, run, until
from tests.interop.dashboard.pages import Dashboard, log_in, submit

pytestmark = [pytest.mark.interop, pytest.mark.daemon]


def test_events_has_the_version_of_a_deploy_but_no_other_argument(
    dashboard: Dashboard, agents: Agents, tmp_path: Path
) -> None:
    job = {
        "command": ["true", "{version}", "{password}"], "version": "{version}", "drain": "shop",
        "arguments": {"version": ".*", "password": ".*"}, "healthy_min": 0,
        "drain_delay": "0s", "healthy_for": "0s",
    }  # fmt: skip
    secret = "0123456789abcdef"
    plugins = {"runner": {"secret": secret, "jobs": {"deploy": job}}}
    config = {"state_dir": str(tmp_path), "services": {"shop": {}}, "plugins": plugins}
    web = agents.start("serfd", "web1", LOCAL, config=config)
    dashboard.agent.join(web)
    page = dashboard.open("events")
    log_in(page, "admin")  # whose stream has the arguments
    address = f"-rpc-addr={web.rpc_addr}"
    env = {"SERFD_RUNNER_SECRET": secret, "SUDO_USER": "ada"}
    done = run(SERFCTL, "run", address, "deploy", "version=1.2", "password=hunter2", env=env)
    assert done.returncode == 0
    assert run(SERFCTL, "event", address, "run-done", "ten miles").returncode == 0
    lines = page.locator(".events li")
    expect(lines.filter(has_text="event run-done: ten miles")).to_have_count(1)
    expect(lines.filter(has_text="deploy of shop, version 1.2, by ada")).to_contain_text(
        "succeeded"
    )
    expect(lines.filter(has_text="job deploy requested from web1")).to_have_count(1)
    expect(lines.filter(has_text="{")).to_have_count(0)
    assert "hunter2" not in page.content()


def test_an_orderly_leave_raises_no_alarm(dashboard: Dashboard, agents: Agents) -> None:
    web = agents.start("serfd", "web1", LOCAL)
    dashboard.agent.join(web)
    page = dashboard.open("problems")
    expect(page.locator(".verdict")).to_contain_text("No problems2 of 2")
    page.evaluate("""() => {
        const badge = document.querySelector(".alarm");
        window.alarms = new Set();
        new MutationObserver(() => badge.textContent && alarms.add(badge.textContent))
            .observe(badge, { childList: true });
    }""")
    web.signal(signal.SIGINT)
    until("web1 is leaving", lambda: dashboard.agent.statuses()["web1"] != "alive")
    page.evaluate("dispatchEvent(new Event('acted'))")  # starts a survey
    web.exit_code()
    expect(page.locator(".verdict")).to_contain_text("No problems1 of 1")
    assert page.evaluate("[...alarms]") == []


def test_send_reports_only_changes_that_have_happened(dashboard: Dashboard) -> None:
    page = dashboard.open("send")
    log_in(page, "write")
    for name, value, outcome in (
        ("rack", "7", "Set rack to 7."),
        ("rack", "7", "Nothing has changed: rack is 7 already."),
        ("rack", "", "Deleted rack."),
        ("nosuch", "", "Nothing has changed: there is no tag nosuch."),
        ("svc~", "x", "Nothing has changed: serfd manages the tag svc~ itself."),
    ):
        expect(submit(page, "Tags of this node", name=name, value=value)).to_have_text(outcome)
    assert dashboard.agent.tags_of("lb1") == {"role": "lb"}


@pytest.mark.parametrize("anonymous", ["none"])
def test_a_token_may_be_pasted_with_blanks(dashboard: Dashboard) -> None:
    expect(submit(dashboard.open(), "Token", token=" read ")).to_have_text("Logged in.")


def test_a_maintenance_has_its_own_time(dashboard: Dashboard, agents: Agents) -> None:
    web = agents.start("serfd", "web1", LOCAL)
    dashboard.agent.join(web)
    joined_at = datetime.now(UTC).timestamp()
    until("the next second has begun", lambda: datetime.now(UTC).timestamp() > joined_at + 1)
    with connect(web.rpc_addr) as client:
        client.drain(force=True, delay=0)
    page = dashboard.open("members/web1")
    maintenance = page.locator("dialog dt:text-is('maintenance') + dd")
    expect(maintenance).to_contain_text("since ")
    status = page.locator("dialog dt:text-is('status') + dd")
    seconds = "element => Date.parse(element.textContent.split('since ')[1]) / 1000"
    assert joined_at < maintenance.evaluate(seconds)
    # The status has no time if lb1 has met web1 in their exchange of states, not by gossip.
    expect(status).not_to_contain_text(maintenance.inner_text())
