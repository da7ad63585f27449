"""An outcome that stays on the screen follows what happens to its event."""

import signal
from pathlib import Path

import pytest
from playwright.sync_api import expect

from tests.end_to_end.processes import AgentProcess, until
from tests.interop.dashboard.pages import Dashboard, open_outcome, send_page, serfctl, submit

pytestmark = [pytest.mark.interop, pytest.mark.daemon]


def repair(web: AgentProcess, folder: Path) -> None:
    (folder / "deploy.sh").write_text("true\n")
    serfctl(web, "deliveries", "-retry=all", "script")


def test_the_dialog_and_the_form_follow_a_retry(
    dashboard: Dashboard, webs: list[AgentProcess], tmp_path: Path
) -> None:
    form = send_page(dashboard)
    submit(form, "Event", name="deploy", payload="bad", tags="role=web")
    dialog = open_outcome(dashboard.open("events"), "event deploy")
    summaries = [form.locator("form .outcome h3"), dialog.locator("h3")]
    for summary in summaries:
        expect(summary).to_have_text("Failed: 1 failed, 1 handled")
    repair(webs[1], tmp_path)
    for summary in summaries:
        expect(summary).to_have_text("Succeeded: 2 handled")


def test_a_retry_shows_while_another_member_is_still_running(
    dashboard: Dashboard, webs: list[AgentProcess], tmp_path: Path
) -> None:
    hold = tmp_path / "hold"
    hold.touch()
    (tmp_path / "deploy.sh").write_text(
        '[ "$SERF_SELF_NAME" = web1 ] || { [ -e fixed ] && exit 0; exit 7; }\n'
        "while [ -e hold ]; do sleep 0.05; done\n"
    )
    try:
        serfctl(dashboard.agent, "event", "-tag", "role=web", "deploy")
        summary = open_outcome(dashboard.open("events"), "event deploy").locator("h3")
        expect(summary).to_have_text("So far: 1 failed, 1 running")
        (tmp_path / "fixed").touch()
        serfctl(webs[1], "deliveries", "-retry=all", "script")
        expect(summary).to_have_text("So far: 1 handled, 1 running")
    finally:
        hold.unlink()
    expect(summary).to_have_text("Succeeded: 2 handled")


def test_a_failure_stays_one_after_its_host_has_left(
    dashboard: Dashboard, webs: list[AgentProcess]
) -> None:
    serfctl(dashboard.agent, "event", "-wait", "deploy", "bad")
    still_open = open_outcome(dashboard.open("events"), "event deploy")
    expect(still_open.locator("h3")).to_contain_text("Failed: 1 failed")
    webs[1].signal(signal.SIGINT)
    webs[1].exit_code()
    until("web2 has left", lambda: dashboard.agent.statuses()["web2"] == "left")
    serfctl(dashboard.agent, "force-leave", "-prune", "web2")  # so nobody waits for its return
    opened_later = open_outcome(dashboard.open("events"), "event deploy")
    for dialog in (opened_later, still_open):
        expect(dialog.locator("h3")).to_contain_text("Failed: 1 down, 1 failed")
        expect(dialog.locator("tr", has_text="failed")).to_contain_text("web2")
