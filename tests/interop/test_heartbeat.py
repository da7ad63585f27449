"""The real curl runs the jobs of the example site's alerts.toml, against a site and a monitor."""

import re
import subprocess
import threading
import tomllib
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import pytest

from tests.end_to_end.processes import LIMIT

pytestmark = pytest.mark.interop("curl")

ALERTS = Path(__file__).parents[2] / "conf/examples/site/alerts.toml"


def run_job(name, statuses, *, alertmanager=200, uses_chat=False):
    """Return whether a job succeeds, and the paths that it has requested.

    The site answers with `statuses`, of which it repeats the last one, and Alertmanager with the
    status `alertmanager`. The job retries for 3 s instead of 20.
    """
    paths = []

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            status = statuses[min(len(paths), len(statuses) - 1)] if self.path == "/" else 200
            paths.append(self.path)
            self.send_response(alertmanager if self.path == "/-/healthy" else status)
            self.end_headers()

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        own = f"http://127.0.0.1:{server.server_port}"
        text = ALERTS.read_text().replace('"--retry-max-time", "20"', '"--retry-max-time", "3"')
        text = text.replace("http://10.0.0.100", own).replace("https://monitor.example.org", own)
        text = text.replace("http://10.0.0.3:9093", own)
        if uses_chat:
            text = re.sub(r".*# remove this line if you use a chat\n", "", text)
        command = tomllib.loads(text)["plugins"]["runner"]["jobs"][name]["command"]
        assert all(word.startswith(own) for word in command if "://" in word)
        try:
            status = subprocess.run([*command, "--noproxy", "*"], timeout=LIMIT, check=False)
        finally:
            server.shutdown()
    return status.returncode == 0, paths


def test_the_heartbeat_follows_an_answer_of_the_site():
    assert run_job("heartbeat", [503, 200]) == (True, ["/", "/", "/-/healthy", "/ping/shop"])


def test_no_heartbeat_is_sent_while_alertmanager_is_down():
    has_succeeded, paths = run_job("heartbeat", [200], alertmanager=503)
    assert (has_succeeded, set(paths)) == (False, {"/", "/-/healthy"})


def test_without_the_marked_line_the_heartbeat_needs_no_alertmanager():
    assert run_job("heartbeat", [200], uses_chat=True) == (True, ["/", "/ping/shop"])


@pytest.mark.parametrize("name", ["heartbeat", "site-answers"])
def test_a_site_that_keeps_failing_fails_the_job_and_sends_no_heartbeat(name):
    has_succeeded, paths = run_job(name, [503])
    assert not has_succeeded
    assert set(paths) == {"/"}
