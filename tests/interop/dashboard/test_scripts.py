"""A script that has failed is a problem on the dashboard, until an operator has dealt with it."""

from pathlib import Path

import pytest
from playwright.sync_api import expect

from tests.end_to_end.processes import LOCAL, SERFCTL, Agents, run
from tests.interop.dashboard.pages import Dashboard, submit

pytestmark = [pytest.mark.interop, pytest.mark.daemon]

DEPLOY = """#!/bin/sh
read -r version
test -e "$version.tar" || { echo "no such release" >&2; exit 1; }
"""
"""The README's `deploy.sh`."""


def test_problems_names_a_script_that_has_failed_once(
    dashboard: Dashboard, agents: Agents, tmp_path: Path
) -> None:
    script = tmp_path / "deploy.sh"
    script.write_text(DEPLOY)
    script.chmod(0o755)
    config = {"plugins": {"script": {"handlers": ["user:deploy=./deploy.sh"]}}}
    web = agents.start("serfd", "web1", LOCAL, config=config)
    dashboard.agent.join(web)
    page = dashboard.open("problems")
    expect(page.locator("h1")).to_have_text("No problems")
    deploy = SERFCTL, "event", f"-rpc-addr={web.rpc_addr}", "-wait", "deploy", "v2"
    assert run(*deploy).returncode == 1
    expect(page.locator(".finding", has_text="web1").first).to_contain_text("deploy")
    expect(page.locator(".alarm")).to_be_visible()
    (tmp_path / "v2.tar").touch()
    assert run(*deploy).returncode == 0
    expect(page.locator("h1")).to_have_text("No problems")


def test_a_skipped_event_leaves_no_problem(dashboard: Dashboard, agents: Agents) -> None:
    rollout = {"plugin": "script", "handlers": ["user:deploy=exit 3"], "wait": True}
    web = agents.start("serfd", "web1", LOCAL, config={"plugins": {"rollout": rollout}})
    dashboard.agent.join(web)
    address = f"-rpc-addr={web.rpc_addr}"
    assert run(SERFCTL, "event", address, "-wait", "deploy", "v2").returncode == 1
    page = dashboard.open("problems")
    problems = page.get_by_role("region", name="Problems")
    expect(problems).to_contain_text("web1: plugin rollout has a failed event, 'deploy'")
    expect(problems).to_contain_text("run serfctl status on web1")
    expect(problems).not_to_contain_text("exit status 3")  # the error could quote a payload
    problems.get_by_role("button", name="Log in to see it").click()
    submit(page, "Token", token="read")
    expect(problems).to_contain_text("script 'exit': exit status 3")
    assert run(SERFCTL, "deliveries", address, "-skip=all", "rollout").returncode == 0
    expect(page.locator("h1")).to_have_text("No problems")
    assert "failed" not in run(SERFCTL, "status", address).stdout
