"""One browser for all tests, and a daemon for each."""

from collections.abc import Iterator

import pytest
from playwright.sync_api import Browser, sync_playwright

from tests.end_to_end.processes import (
    Agents,
    free_port,
)
from tests.interop.dashboard.pages import Dashboard, serve, url_of
from tests.programs import CHROMIUM_OPTIONS, require


@pytest.fixture(scope="package")
def browser() -> Iterator[Browser]:
    path = require("chromium")
    with sync_playwright() as playwright:
        started = playwright.chromium.launch(executable_path=path, args=CHROMIUM_OPTIONS)
        yield started
        started.close()


@pytest.fixture
def anonymous() -> str:
    """The right of pages without a token."""
    return "read"


@pytest.fixture
def dashboard(agents: Agents, browser: Browser, anonymous: str) -> Iterator[Dashboard]:
    port = free_port()
    agent = serve(agents, port, anonymous=anonymous)
    context = browser.new_context()
    shown = Dashboard(agent, url_of(port), context)
    yield shown
    context.close()
    assert shown.problems == []
