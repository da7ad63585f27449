"""The plugin `http` as other programs use it: curl, nginx and Prometheus."""

import json
import subprocess
from contextlib import ExitStack
from hashlib import sha256
from pathlib import Path
from typing import Any

import pytest

from tests.end_to_end.processes import (
    LIMIT,
    LOCAL,
    AgentProcess,
    Agents,
    free_port,
    until,
    until_is,
)
from tests.interop.proxy import NGINX, running
from tests.programs import require

pytestmark = [pytest.mark.interop, pytest.mark.daemon]

TOKEN = "sesame"
TOKENS = {"ops": {"sha256": sha256(TOKEN.encode()).hexdigest(), "rights": "admin"}}
JSON = ("-H", "Content-Type: application/json")
ADMIN = (*JSON, "-H", f"Authorization: Bearer {TOKEN}")

PROMETHEUS = """
global: {{ scrape_interval: 1s }}
scrape_configs:
  - job_name: nodes
    http_sd_configs:
      - url: {url}/v1/prometheus/targets?port_tag=metrics&tag=role:web
        refresh_interval: 1s
"""


def curl(*arguments: str) -> str:
    """Return the output of curl."""
    done = subprocess.run(
        [require("curl"), "-sS", "--max-time", f"{LIMIT:g}", *arguments],
        capture_output=True, text=True, stdin=subprocess.DEVNULL,
    )  # fmt: skip
    assert done.returncode == 0, done.stderr
    return done.stdout


class Stream:
    """The stream that `curl -N` receives."""

    def __init__(self, stack: ExitStack, folder: Path, *arguments: str) -> None:
        self._file = folder / f"stream{len(list(folder.glob('stream*')))}"
        stack.enter_context(running([require("curl"), "-sSN", *arguments], self._file))
        until("the stream has begun", self._file.read_bytes)

    def records(self) -> list[dict[str, str]]:
        text = self._file.read_text().removeprefix("retry: 2000\n")
        blocks = text.split("\n\n")[:-1]
        split = [[line.split(": ", 1) for line in each.split("\n")] for each in blocks]
        return [{pair[0]: pair[1] for pair in lines if len(pair) == 2} for lines in split]

    def wait(self, kind: str) -> dict[str, str]:
        """Return the first event of this kind."""
        return until(
            f"{kind} arrives",
            lambda: next((each for each in self.records() if each.get("event") == kind), None),
        )


def start(agents: Agents, name: str, port: int, **settings: Any) -> AgentProcess:
    http = {"listen": [f"127.0.0.1:{port}"], "tokens": TOKENS, **settings}
    return agents.start("serfd", name, LOCAL, config={"plugins": {"http": http}})


def test_a_failure_reaches_curl_which_can_resume_until_serfd_restarts(
    agents: Agents, tmp_path: Path
) -> None:
    port = free_port()
    url = f"http://127.0.0.1:{port}"
    first, other = start(agents, "first", port), agents.start("serfd", "other", LOCAL)
    other.join(first)
    until_is("members", first.statuses, {"first": "alive", "other": "alive"})
    with ExitStack() as stack:
        stream = Stream(stack, tmp_path, f"{url}/v1/events")
        before = stream.records()[0]["id"]
        other.kill()
        record = stream.wait("member-failed")
        assert json.loads(record["data"])["members"][0]["name"] == "other"
        missed = Stream(stack, tmp_path, "-H", f"Last-Event-ID: {before}", f"{url}/v1/events")
        assert missed.wait("member-failed") == record
        first.kill()
        first.restart()
        again = Stream(stack, tmp_path, "-H", f"Last-Event-ID: {record['id']}", f"{url}/v1/events")
        assert again.wait("reset")


def test_a_unix_socket_knows_its_users_and_keys_can_be_changed(
    agents: Agents, tmp_path: Path
) -> None:
    path = tmp_path / "http.sock"
    old, new = (
        "HvY8ubRZMgafUOWvrOadwOckVa1wN3QWAo46FVKbVN8=",
        "T9jncgl9mbLus+baTTa7q7nPSUrXwbDi2dhbtqir37s=",
    )
    plugin = {"http": {"listen": [f"unix:{path}"]}}
    agents.start("serfd", "one", LOCAL, config={"encrypt_key": old, "plugins": plugin})

    def ask(path_: str, *arguments: str) -> Any:
        return json.loads(curl("--unix-socket", str(path), f"http://localhost{path_}", *arguments))

    assert ask("/v1/session")["right"] == "admin"
    assert ask("/v1/keys")["keys"] == {old: 1}
    for action in ("install", "use"):
        assert ask("/v1/keys", *JSON, "-d", json.dumps({action: new}))["error"] == ""
    refused = ask("/v1/keys", *JSON, "-d", json.dumps({"remove": new}))
    assert (refused["status"], "one: " in refused["detail"]) == (409, True)
    assert ask("/v1/keys", *JSON, "-d", json.dumps({"remove": old}))["error"] == ""
    assert ask("/v1/keys")["keys"] == {new: 1}


def test_nginx_may_serve_it_under_any_path(agents: Agents, tmp_path: Path) -> None:
    port, proxy = free_port(), free_port()
    agent = start(agents, "one", port)
    config = tmp_path / "nginx.conf"
    config.write_text(NGINX.format(folder=tmp_path, port=proxy, target=f"127.0.0.1:{port}"))
    url = f"http://127.0.0.1:{proxy}/serf"
    with ExitStack() as stack:
        argv = [require("nginx"), "-c", str(config), "-g", "daemon off;"]
        stack.enter_context(running(argv, tmp_path / "nginx.out"))
        until("nginx answers", lambda: subprocess.run([require("curl"), "-s", url]).returncode == 0)
        assert "<title>serfd" in curl(f"{url}/")
        assert "import" in curl(f"{url}/ui/app.js")
        assert json.loads(curl(f"{url}/v1/members"))["total"] == 1
        stream = Stream(stack, tmp_path, f"{url}/v1/events")
        # As the dashboard does, behind a proxy that replaces the header Host.
        browser = ("-H", f"Origin: http://127.0.0.1:{proxy}", "-H", "Sec-Fetch-Site: same-origin")
        event = json.dumps({"name": "deploy", "coalesce": False})
        assert curl(f"{url}/v1/events", *ADMIN, *browser, "-d", event) == "{}\n"
        assert json.loads(stream.wait("user")["data"])["name"] == "deploy"
        assert agent.is_running


def test_prometheus_follows_the_members_and_keeps_them_while_the_node_is_isolated(
    agents: Agents, tmp_path: Path
) -> None:
    port, served = free_port(), free_port()
    url = f"http://127.0.0.1:{port}"
    first = start(agents, "first", port)
    webs = [
        agents.start("serfd", f"web{i}", LOCAL, "-tag=role=web", f"-tag=metrics={i + 1}")
        for i in range(2)
    ]
    config = tmp_path / "prometheus.yml"
    config.write_text(PROMETHEUS.format(url=url))
    argv = [
        require("prometheus"), f"--config.file={config}", f"--storage.tsdb.path={tmp_path}/data",
        f"--web.listen-address=127.0.0.1:{served}",
    ]  # fmt: skip

    def targets() -> list[str]:
        asked = f"http://127.0.0.1:{served}/api/v1/targets?state=active"
        answer = subprocess.run([require("curl"), "-sf", asked], capture_output=True, text=True)
        if answer.returncode != 0:
            return []  # it has not started yet
        active = json.loads(answer.stdout)["data"]["activeTargets"]
        return sorted(each["discoveredLabels"]["__meta_serf_name"] for each in active)

    log = tmp_path / "prometheus.log"
    with running(argv, log):
        webs[0].join(first)
        until_is("targets", targets, ["web0"])
        webs[1].join(first)
        until_is("targets", targets, ["web0", "web1"])
        with webs[1].client() as client:
            client.leave()
        until_is("targets", targets, ["web0"])
        webs[0].kill()
        until("Prometheus gets an error", lambda: "503 Service Unavailable" in log.read_text())
        assert targets() == ["web0"]


def test_prometheus_alerts_when_a_host_dies(agents: Agents, tmp_path: Path) -> None:
    port, served, exported = free_port(), free_port(), free_port()
    first = start(agents, "first", port)
    agents.start("serfd", "other", LOCAL).join(first)
    metrics = {"plugins": {"metrics": {"listen": f"127.0.0.1:{exported}"}}}
    tags = ("-tag=role=web", f"-tag=metrics={exported}")
    web = agents.start("serfd", "web", LOCAL, *tags, config=metrics)
    web.join(first)
    rules = "groups: [{name: hosts, interval: 1s, rules: [{alert: Down, expr: up == 0}]}]"
    (tmp_path / "rules.yml").write_text(rules)
    config = tmp_path / "prometheus.yml"
    scraping = PROMETHEUS.format(url=f"http://127.0.0.1:{port}")
    config.write_text(f"rule_files: [rules.yml]\n{scraping}")
    argv = [
        require("prometheus"), f"--config.file={config}", f"--storage.tsdb.path={tmp_path}/data",
        f"--web.listen-address=127.0.0.1:{served}",
    ]  # fmt: skip

    def shown(path: str) -> str:
        asked = [require("curl"), "-sf", f"http://127.0.0.1:{served}/api/v1/{path}"]
        return subprocess.run(asked, capture_output=True, text=True).stdout

    with running(argv, tmp_path / "prometheus.log"):
        until("the host is up", lambda: '"health":"up"' in shown("targets"))
        web.kill()
        until("it is listed as failed", lambda: '"__meta_serf_status":"failed"' in shown("targets"))
        until("the alert fires", lambda: '"state":"firing"' in shown("alerts"))
