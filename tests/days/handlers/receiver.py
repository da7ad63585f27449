"""The server to which `my_post` posts the events of all hosts."""

import json
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread

from tests.days.handlers import LAG, TIMEOUT
from tests.days.handlers.noting import begin, note

PORT = 8000
URL = f"http://127.0.0.1:{PORT}/"
DELAYS = {"slow": 1, "hang": TIMEOUT + LAG}
STATUSES = {"fail": 400, "quiet": 404, "later": 503}


def start_receiver():
    """Serve until the process ends."""
    server = ThreadingHTTPServer(("127.0.0.1", PORT), _Receiver)
    Thread(target=server.serve_forever, daemon=True).start()


class _Receiver(BaseHTTPRequestHandler):
    def do_POST(self):
        body = self.rfile.read(int(self.headers["Content-Length"]))
        post = json.loads(body)
        run, act = begin(post["node"], "my_post", post["text"])
        time.sleep(DELAYS.get(act, 0))  # no condition: the receiver is slow on purpose
        if act in ("hang", "crash"):
            return
        note(run, "end")
        self.send_response_only(STATUSES.get(act, 200))
        self.end_headers()
