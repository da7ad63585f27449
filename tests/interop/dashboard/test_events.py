"""Sending an event from the dashboard, finding it in the list, and opening its outcome."""

import json
from pathlib import Path

import pytest
from playwright.sync_api import Route, expect

from serfd.client import connect
from tests.end_to_end.processes import (
    AgentProcess,
    until,
)
from tests.interop.dashboard.pages import (
    HOSTILE,
    PHONE,
    Dashboard,
    line,
    log_in,
    open_outcome,
    row,
    send_page,
    serfctl,
    submit,
)

pytestmark = [pytest.mark.interop, pytest.mark.daemon]

CELLS = "rows => rows.map((row) => [...row.cells].map((cell) => cell.textContent))"


def test_an_event_for_other_hosts_is_listed_with_its_choice(
    dashboard: Dashboard, webs: list[AgentProcess]
) -> None:
    serfctl(dashboard.agent, "event", "-tag", "role=web", "deploy", "v1")
    page = dashboard.open("events")
    serfctl(webs[0], "event", "-node", "web2", "-node", "web1", "-tag", "role=w.*", HOSTILE, "v2")
    serfctl(webs[0], "event", "-node", "lb1", "deploy", "v3")
    sentences = page.locator(".events .user > span")
    without_payloads = [
        "event deploy for lb1",
        f"event {HOSTILE} for web1, web2 with role=w.*",
        "event deploy for role=web",
    ]
    expect(sentences).to_have_text(without_payloads)
    log_in(page, "read")
    expect(sentences).to_have_text([f"{text}: v{3 - n}" for n, text in enumerate(without_payloads)])


def test_an_opened_event_has_the_table_of_serfctl_outcome(
    dashboard: Dashboard, webs: list[AgentProcess]
) -> None:
    for event in ("deploy good", "dpeloy typo", "-tag role=web deploy bad"):
        serfctl(webs[0], "event", "-wait", *event.split())
    page = dashboard.open("events")
    log_in(page, "admin")
    summaries = {
        "good": "Succeeded: 2 handled, 1 without a handler",
        "typo": "No handler has reported a success: 3 without a handler",
        "bad": "Failed: 1 failed, 1 handled",
    }
    for payload, summary in summaries.items():
        dialog = open_outcome(page, f": {payload}")
        expect(dialog.locator("h3")).to_have_text(summary)
        shown = dialog.locator("tbody tr").evaluate_all(CELLS)
        page.keyboard.press("Escape")
        expect(dialog).to_be_hidden()
    printed = serfctl(dashboard.agent, "outcome", "-format=json", "-tag", "role=web", "deploy")
    assert shown == [list(each.values()) for each in json.loads(printed)["members"]]
    assert shown[1] == ["web2", "script", "failed", "script 'sh': exit status 7"]
    expect(open_outcome(page, ": typo")).to_contain_text("No handler on lb1, web1, web2")


def test_without_a_login_an_outcome_has_states_but_no_details(
    dashboard: Dashboard, webs: list[AgentProcess]
) -> None:
    serfctl(webs[0], "event", "-wait", "-node", "web2", "deploy", "bad")
    page = dashboard.open("events", setup=lambda new: new.set_viewport_size(PHONE))
    dialog = open_outcome(page, "event deploy")
    expect(dialog.locator("tbody td")).to_have_text(["web2", "script", "failed", ""])
    assert dialog.evaluate("dialog => dialog.scrollWidth <= dialog.clientWidth")
    dialog.get_by_role("button", name="Log in to see them").click()
    submit(page, "Token", token="read")
    expect(open_outcome(page, "event deploy")).to_contain_text("exit status 7")
    expect(dialog.get_by_role("button", name="Log in to see them")).to_be_hidden()


def test_the_link_to_a_forgotten_event_says_where_to_look(dashboard: Dashboard) -> None:
    dialog = dashboard.open("events?event=0-1").get_by_role("dialog")
    expect(dialog).to_contain_text("serfctl outcome may still find it")


def test_the_form_chooses_hosts_and_follows_their_handlers(
    dashboard: Dashboard, webs: list[AgentProcess], tmp_path: Path
) -> None:
    page = send_page(dashboard)
    summary = page.locator("form .outcome h3")
    (tmp_path / "hold.v1").touch()
    try:
        output = submit(
            page, "Event", name="deploy", payload="v1", nodes="web1, lb1", tags="role=web"
        )
        expect(output).to_have_text("Sent deploy for web1, lb1 with role=web.")
        expect(summary).to_have_text("So far: 1 running")
    finally:
        (tmp_path / "hold.v1").unlink()
    expect(summary).to_have_text("Succeeded: 1 handled")
    assert (tmp_path / "runs").read_text() == "web1 v1\n"
    submit(page, "Event", payload="bad", nodes="")
    expect(summary).to_have_text("Failed: 1 failed, 1 handled")
    submit(page, "Event", name="dpeloy")
    expect(summary).to_have_text("Not every chosen member has a handler: 2 without a handler")
    expect(submit(page, "Event", nodes="wbe1")).to_contain_text("there is no member")
    expect(summary).to_have_count(0)


def test_the_form_drops_the_last_success_while_it_sends(dashboard: Dashboard) -> None:
    page = send_page(dashboard)
    expect(submit(page, "Event", name="first")).to_have_text("Sent first.")
    expect(page.locator("form .outcome h3")).to_be_visible()
    held: list[Route] = []
    page.route("**/v1/events/wait", lambda route: held.append(route))
    with page.expect_request("**/v1/events/wait"):
        output = submit(page, "Event", name="second")
    expect(output).to_have_text("Sending…")
    expect(page.locator("form .outcome")).to_have_count(0)
    page.keyboard.press("Enter")
    page.evaluate(
        "fetch('health').then((answer) => answer.status)"
    )  # a second would be held by now
    (request,) = held
    request.abort()
    expect(output).to_contain_text("The event may have been sent")


def test_a_double_click_sends_once(dashboard: Dashboard) -> None:
    page = send_page(dashboard)
    form = page.locator("form.sending")
    form.get_by_label("name").fill("deploy")
    form.get_by_role("button").hover()
    page.mouse.down()
    page.mouse.up()
    expect(form.locator("output")).to_have_text("Sent deploy.")  # the node is faster than a finger
    page.mouse.down(click_count=2)
    page.mouse.up(click_count=2)
    expect(submit(page, "Event", name="last")).to_have_text("Sent last.")
    page.get_by_role("link", name="Events").click()
    expect(page.locator(".events .user > span")).to_have_text(["event last", "event deploy"])


@pytest.mark.parametrize("focus", ["input[name=name]", "button"])
def test_enter_pressed_twice_sends_once(dashboard: Dashboard, focus: str) -> None:
    page = send_page(dashboard)
    form = page.locator("form.sending")
    form.get_by_label("name").fill("deploy")
    form.locator(focus).press("Enter")
    expect(form.locator("output")).to_have_text("Sent deploy.")  # the node is faster than a finger
    page.keyboard.press("Enter")
    expect(form).to_contain_text("Enter sends only once")
    form.get_by_label("name").fill("purge")
    page.keyboard.press("Enter")
    expect(form.locator("output")).to_have_text("Sent purge.")
    with page.expect_response("**/v1/events/wait"):
        form.get_by_role("button").press("Space")
    page.get_by_role("link", name="Events").click()
    sentences = page.locator(".events .user > span")
    expect(sentences).to_have_text(["event purge", "event purge", "event deploy"])


def test_enter_repeats_a_refused_event_but_not_one_that_may_have_been_sent(
    dashboard: Dashboard,
) -> None:
    page = send_page(dashboard)
    statuses = [502, 409]
    page.route("**/v1/events/wait", lambda route: route.fulfill(status=statuses.pop()))
    form = page.locator("form.sending")
    form.get_by_label("name").fill("deploy")
    for shown in ("status 409", "The event may have been sent", "Enter sends only once"):
        page.keyboard.press("Enter")
        expect(form).to_contain_text(shown)


def test_the_form_refuses_a_blank_name_and_a_choice_that_it_cannot_read(
    dashboard: Dashboard,
) -> None:
    page = send_page(dashboard)
    good = {"name": "deploy", "nodes": "", "tags": ""}
    for name, value, error in [
        ("name", "", "The name is blank"),
        ("name", "  ", "The name is blank"),
        ("nodes", " , ", "names no member"),
        ("tags", "web", "expected NAME=PATTERN"),
        ("tags", " ", "expected NAME=PATTERN"),
        ("tags", "role=lb role=web", "Give each tag once"),
        ("tags", "role=(", "invalid choice"),
    ]:
        expect(submit(page, "Event", **good | {name: value})).to_contain_text(error)
    submit(page, "Event", name="last", tags="role=[a-z]{1,2}, zone=|.*")
    page.get_by_role("link", name="Events").click()
    sentences = page.locator(".events .user > span")
    expect(sentences).to_have_text(["event last for role=[a-z]{1,2} and zone=|.*"])


def test_the_list_of_events_keeps_the_selection_and_the_focus(dashboard: Dashboard) -> None:
    with connect(dashboard.agent.rpc_addr) as client:
        client.event("first", b"")
        page = dashboard.open("events")
        link = line(page, "event first").get_by_role("link")
        link.focus()
        line(page, "event first").locator("span").select_text()
        age = line(page, "event first").locator("time")
        expect(age).not_to_have_text(age.inner_text())
        client.event("second", b"")
    expect(line(page, "event second")).to_be_visible()
    expect(link).to_be_focused()
    assert page.evaluate("getSelection().toString()").strip() == "event first"


def test_the_list_of_members_keeps_the_selection_and_the_focus(dashboard: Dashboard) -> None:
    page = dashboard.open("members")
    row(page, "lb1").focus()
    row(page, "lb1").locator(".address").select_text()
    selected = until("the address is selected", lambda: page.evaluate("getSelection().toString()"))
    serfctl(dashboard.agent, "tags", "-set", "zone=north")
    expect(row(page, "lb1")).to_contain_text("north")
    expect(row(page, "lb1")).to_be_focused()
    assert page.evaluate("getSelection().toString()") == selected
