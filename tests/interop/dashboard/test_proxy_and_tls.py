"""The dashboard behind nginx, and with TLS and a client certificate."""

import signal
from pathlib import Path

import pytest
from playwright.sync_api import Browser, Error, expect

from tests.certificates import Authority
from tests.end_to_end.processes import LOCAL, Agents, free_port, run, until
from tests.interop.dashboard.pages import Dashboard, row, serve, submit, url_of
from tests.interop.proxy import NGINX, running
from tests.programs import require

pytestmark = [pytest.mark.interop, pytest.mark.daemon]


@pytest.mark.long
def test_it_works_behind_nginx_and_tells_when_only_nginx_answers(
    browser: Browser, agents: Agents, tmp_path: Path
) -> None:
    port = free_port()
    proxy = free_port()
    agent = serve(agents, port, anonymous="none")
    config = tmp_path / "nginx.conf"
    config.write_text(NGINX.format(folder=tmp_path, port=proxy, target=f"127.0.0.1:{port}"))
    argv = [require("nginx"), "-c", str(config), "-g", "daemon off;"]
    with running(argv, tmp_path / "nginx.out"), browser.new_context() as context:
        dashboard = Dashboard(agent, f"{url_of(proxy)}serf/", context)
        until("nginx answers", lambda: run(require("curl"), dashboard.url).returncode == 0)
        page = dashboard.open("members")
        notice = page.locator("body > .notice")
        submit(page, "Token", token="write")
        agent.join(agents.start("serfd", "web1", LOCAL))
        expect(row(page, "web1")).to_contain_text("alive")
        expect(submit(dashboard.open("send"), "Event", name="hello")).to_have_text("Sent hello.")
        expect(dashboard.open("node").locator(".log")).to_contain_text("serving at")

        agent.signal(signal.SIGSTOP)
        expect(notice).to_contain_text("This node does not answer", timeout=15_000)
        agent.kill()
        expect(notice).to_contain_text("A proxy reports status 502")
        agent.restart()
        expect(page.locator(".connection")).to_have_text("log in with a token")
        submit(page, "Token", token="read")
        expect(page.locator(".connection")).to_have_text("live")
    assert dashboard.problems == []


def test_a_client_certificate_gives_its_right_without_a_login(
    browser: Browser, agents: Agents, tmp_path: Path
) -> None:
    authority = Authority(tmp_path)
    certificate, key = authority.sign("server", "127.0.0.1")
    tls = {"certificate": certificate, "private_key": key, "client_authority": authority.file}
    port = free_port()
    agent = serve(
        agents,
        port,
        anonymous="none",
        tls={name: str(file) for name, file in tls.items()},
        certificates={"ops": "write"},
    )
    origin = f"https://127.0.0.1:{port}"

    def visit(name: str) -> Dashboard:
        certificate, key = authority.sign(name, client=True)
        context = browser.new_context(
            ignore_https_errors=True,  # the browser does not know the authority
            client_certificates=[{"origin": origin, "certPath": certificate, "keyPath": key}],
        )
        return Dashboard(agent, f"{origin}/", context)

    with browser.new_context(ignore_https_errors=True) as context, pytest.raises(Error):
        context.new_page().goto(origin)

    known = visit("ops")
    page = known.open("send")
    with page.context:
        expect(page.locator(".account span")).to_have_text("ops (write)")
        expect(submit(page, "Event", name="hello")).to_have_text("Sent hello.")
        expect(known.open("events").get_by_text("event hello")).to_be_visible()

    unlisted = visit("guest")
    page = unlisted.open("members")
    with page.context:
        expect(page.locator(".connection")).to_have_text("log in with a token")
        submit(page, "Token", token="read")
        expect(row(page, "lb1")).to_be_visible()
        assert [cookie["secure"] for cookie in page.context.cookies()] == [True]
    assert known.problems + unlisted.problems == []
