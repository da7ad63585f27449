"""The dashboard on a small screen."""

from itertools import combinations

import pytest
from playwright.sync_api import Page, ViewportSize, expect

from serfd.client import connect
from tests.interop.dashboard.pages import PHONE, Dashboard, row, showing

pytestmark = [pytest.mark.interop, pytest.mark.daemon]

BOXES = "elements => elements.map((element) => element.getBoundingClientRect().toJSON())"


def on_phone(dashboard: Dashboard, view: str, members: list[dict[str, object]]) -> Page:
    def setup(page: Page) -> None:
        page.set_viewport_size(PHONE)
        showing(members)(page)

    return dashboard.open(view, setup=setup)


def member(name: str, **fields: object) -> dict[str, object]:
    return {"name": name, "address": "10.0.0.7:7946", "status": "alive", "tags": {}, **fields}


@pytest.mark.parametrize(
    "size", [PHONE, {"width": 640, "height": 360}], ids=["upright", "sideways"]
)
def test_the_instances_can_be_reached_beneath_three_problems(
    dashboard: Dashboard, size: ViewportSize
) -> None:
    with connect(dashboard.agent.rpc_addr) as client:
        for name in ("shop", "search", "payments"):
            client.register(name, check={"ttl": "1h"})
            client.report(name, "critical", "connection refused")
    page = dashboard.open("services", setup=lambda new: new.set_viewport_size(size))
    expect(page.locator(".problems li")).to_have_count(3)
    expect(page.locator("service-list .row")).to_have_count(4)
    page.mouse.move(180, 20)
    page.mouse.wheel(0, 5000)
    expect(page.locator("service-list .row").last).to_be_in_viewport(ratio=0.9)
    assert page.evaluate("document.documentElement.scrollWidth") == size["width"]


def test_a_long_list_grows_as_the_page_scrolls(dashboard: Dashboard) -> None:
    page = on_phone(dashboard, "members", [member(f"n{number:03}") for number in range(500)])
    expect(page.locator(".row")).to_have_count(60)
    page.locator(".row").last.scroll_into_view_if_needed()
    expect(row(page, "n100")).to_be_attached()
    expect(page.locator(".row")).to_have_count(120)


def test_the_tabs_are_large_enough_for_a_finger(dashboard: Dashboard) -> None:
    tabs = on_phone(dashboard, "members", []).locator("nav a")
    expect(tabs).to_have_count(9)
    assert min(min(box["width"], box["height"]) for box in tabs.evaluate_all(BOXES)) >= 44


def test_the_names_on_the_map_neither_overlap_nor_leave_the_screen(dashboard: Dashboard) -> None:
    members = [
        member(f"web{place}.frankfurt.example.org", coordinate={"vec": [place / 1000, 0.0, 0.0]})
        for place in range(3)
    ]
    names = on_phone(dashboard, "map", members).locator("cluster-map text")
    expect(names.nth(1)).to_be_attached()
    boxes = names.page.evaluate(f"({BOXES})([...document.querySelectorAll('cluster-map text')])")
    assert all(box["left"] >= 0 and box["right"] <= PHONE["width"] for box in boxes)
    for one, other in combinations(boxes, 2):
        across = min(one["right"], other["right"]) - max(one["left"], other["left"])
        down = min(one["bottom"], other["bottom"]) - max(one["top"], other["top"])
        assert min(across, down) <= 0
