"""Opens the dashboard, and does there what a user does."""

import json
from collections.abc import Callable, Mapping, Sequence
from typing import Any
from urllib.parse import urljoin
from urllib.request import urlopen

from playwright.sync_api import BrowserContext, Locator, Page, Route, ViewportSize, expect

from tests.end_to_end.processes import (
    LIMIT,
    LOCAL,
    SERFCTL,
    AgentProcess,
    Agents,
    run,
)
from tests.plugins.http.http_clients import TOKENS

HOSTILE = "<img src=x onerror=alert(1)>"
PHONE = ViewportSize(width=360, height=640)
TIMEOUT = LIMIT * 1000
expect.set_options(timeout=TIMEOUT)


class Dashboard:
    """A daemon with the plugin, and pages that show it."""

    def __init__(self, agent: AgentProcess, url: str, context: BrowserContext) -> None:
        self.agent = agent
        self.url = url
        self.problems: list[str] = []
        """Errors that the browser has reported, such as violations of the content policy."""
        self._context = context

    def open(self, view: str = "", *, setup: Callable[[Page], object] = id) -> Page:
        """Open a tab; `setup` is called before it loads anything."""
        page = self._context.new_page()
        setup(page)
        page.set_default_timeout(TIMEOUT)
        page.on("pageerror", lambda error: self.problems.append(str(error)))
        page.on("console", self._heard)
        page.on("dialog", lambda dialog: self.problems.append(f"alert {dialog.message}"))
        page.goto(f"{self.url}#{view}")
        return page

    def _heard(self, message: Any) -> None:
        if message.type == "error" and "Failed to load resource" not in message.text:
            self.problems.append(message.text)


def url_of(port: int) -> str:
    return f"http://127.0.0.1:{port}/"


def serve(
    agents: Agents, port: int, handlers: Sequence[str] = (), **settings: object
) -> AgentProcess:
    """Start lb1, whose plugin `http` has these settings."""
    served = {"listen": [f"127.0.0.1:{port}"], "tokens": TOKENS, **settings}
    scripts = {"script": {"handlers": list(handlers)}} if handlers else {}
    config = {"tags": {"role": "lb"}, "plugins": {"http": served, **scripts}}
    return agents.start("serfd", "lb1", LOCAL, config=config)


def row(page: Page, name: str) -> Any:
    return page.locator(".row", has=page.get_by_text(name, exact=True))


def showing(members: Sequence[Mapping[str, object]]) -> Callable[[Page], object]:
    """Return a `setup` for a page that gets this list instead of the daemon's."""
    listing = json.dumps({"members": members})

    def setup(page: Page) -> None:
        def answer(route: Route) -> None:
            with urlopen(urljoin(route.request.url, "status")) as reply:
                status = json.load(reply)
            is_new = route.request.url.endswith("since=")
            record = f"event: snapshot\ndata: {listing}" if is_new else ":"
            body = f"id: {status['last_event']}\n{record}\n\n"
            route.fulfill(content_type="text/event-stream", body=body)

        page.route("**/v1/events?*", answer)
        page.route("**/v1/members?status=alive&*", lambda route: route.fulfill(body=listing))

    return setup


def submit(page: Page, title: str, **values: str) -> Any:
    """Fill a form in and send it; return where its result appears."""
    form = page.locator("form", has=page.get_by_role("heading", name=title, exact=True))
    for name, value in values.items():
        form.locator(f"input[name={name}]").fill(value)
    form.locator("button").click()
    return form.locator("output")


def log_in(page: Page, token: str) -> None:
    page.get_by_role("button", name="Log in", exact=True).click()
    submit(page, "Token", token=token)
    expect(page.locator(".account")).to_contain_text(f"{token} ({token})")


def serfctl(agent: AgentProcess, command: str, *arguments: str) -> str:
    return run(SERFCTL, command, f"-rpc-addr={agent.rpc_addr}", *arguments).stdout


def line(page: Page, text: str) -> Locator:
    return page.locator(".events li", has_text=text)


def open_outcome(page: Page, text: str) -> Locator:
    line(page, text).get_by_role("link", name="Outcome").click()
    return page.get_by_role("dialog")


def send_page(dashboard: Dashboard) -> Page:
    page = dashboard.open("send")
    log_in(page, "write")
    expect(page.locator(".login")).to_be_hidden()
    return page
