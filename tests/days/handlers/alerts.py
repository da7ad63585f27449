"""The server to which the webhooks post `problems`, in serfd's own format and in Alertmanager's."""

import json
import time
from datetime import datetime
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from threading import Thread

PORT = 8001
ALERTS_FILE = Path("alerts")
TABLES = {
    "alerts": {"url": f"http://127.0.0.1:{PORT}/json"},
    "manager": {"url": f"http://127.0.0.1:{PORT}/alertmanager", "format": "alertmanager"},
}


def start_alert_receiver():
    """Serve until the process ends."""
    ALERTS_FILE.touch()
    server = HTTPServer(("127.0.0.1", PORT), _Receiver)
    Thread(target=server.serve_forever, daemon=True).start()


def open_in_own_format():
    """Return the problems that were posted, and whose end was not."""
    latest = {it["key"]: it for post in _posts("/json") for it in post["problems"]}
    return [problem for problem in latest.values() if problem["state"] == "firing"]


def open_in_alertmanager():
    """Return the kind, the subject and the members of each alert that has not reached its end."""
    latest = {
        str(sorted(it["labels"].items())): it for post in _posts("/alertmanager") for it in post
    }
    return [
        {
            "kind": alert["labels"].get("kind", ""),
            "subject": alert["labels"].get("subject", ""),
            "members": alert["annotations"].get("members", "").split(", "),
        }
        for alert in latest.values()
        if datetime.fromisoformat(alert["endsAt"]).timestamp() > time.time()
    ]


def _posts(wanted_path):
    *lines, _unfinished = ALERTS_FILE.read_text().split("\n")
    for line in lines:
        _, path, body = line.split(" ", 2)
        if path == wanted_path:
            yield json.loads(body)


class _Receiver(BaseHTTPRequestHandler):
    def do_POST(self):
        length = int(self.headers["Content-Length"])
        body = self.rfile.read(length)
        if len(body) < length:  # its daemon was killed
            return
        with ALERTS_FILE.open("a") as alerts:
            print(time.time(), self.path, body.decode(), file=alerts)
        self.send_response_only(200)
        self.end_headers()
