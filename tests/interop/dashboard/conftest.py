"""One browser for all tests, and a daemon for each."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from playwright.sync_api import Browser, sync_playwright

from tests.end_to_end.processes import (
    LOCAL,
    AgentProcess,
    Agents,
    all_see_exactly,
    free_port,
)
from tests.interop.dashboard.pages import Dashboard, serve, url_of
from tests.programs import CHROMIUM_OPTIONS, require

DEPLOY = """
read -r version
echo "$SERF_SELF_NAME $version" >> runs
while [ -e "hold.$version" ]; do sleep 0.05; done
[ "$version$SERF_SELF_NAME" != badweb2 ] || { echo "no such release" >&2; exit 7; }
"""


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
def handlers() -> list[str]:
    """The scripts of the member that serves the page. With any, it has a `state_dir`."""
    return []


@pytest.fixture
def dashboard(
    agents: Agents, browser: Browser, anonymous: str, handlers: list[str]
) -> Iterator[Dashboard]:
    port = free_port()
    agent = serve(agents, port, handlers, anonymous=anonymous)
    context = browser.new_context()
    shown = Dashboard(agent, url_of(port), context)
    yield shown
    context.close()
    assert shown.problems == []


@pytest.fixture
def webs(dashboard: Dashboard, agents: Agents, tmp_path: Path) -> list[AgentProcess]:
    """web1 and web2 have a handler for `deploy`. lb1, which serves the page, has none."""
    (tmp_path / "deploy.sh").write_text(DEPLOY)
    config = {"tags": {"role": "web"}, "event_handlers": ["user:deploy=sh deploy.sh"]}
    started = [agents.start("serfd", name, LOCAL, config=config) for name in ("web1", "web2")]
    for web in started:
        dashboard.agent.join(web)
    all_see_exactly([dashboard.agent, *started], dict.fromkeys(["lb1", "web1", "web2"], "alive"))
    return started
