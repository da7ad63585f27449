"""All plugins that the last release's manual prints, and a day that a real daemon has with them.

The member `one` has them as drop-ins, and `two` has none. Both have the tag `port`.
"""

import re
import tomllib

from tests.releases.sources import LAST, ROOT

NO_DROP_INS = (
    "interval: Seconds",  # only a class of settings
    "answer.sender: answer.payload",  # two lines of a hook
    "/v1/tally/total",  # one method of a class
    "sentry_sdk",  # it needs a server
)
"""Words of the examples that are not saved as files of their own."""
TABLES = {
    "def put_pool": 'url = "http://127.0.0.1:8000/pool"',
    "Tell a chat": 'url = "http://127.0.0.1:8000/chat"\nonce = true',
    "open-ticket": "once = true",
    "%s is down": "once = true",
    "%s is back": "once = true",
    "in SQLite": 'path = "inventory.db"',
    "SSH key": 'path = "known_hosts"\npublic_key = "{folder}/key.pub"',
    "Redis": 'prefix = "page:"',
    "Keep the addresses": 'target = "{folder}/servers"',
}
"""The settings of the examples with these words. `folder` is the daemon's working directory."""
PROGRAMS = ("open-ticket", "redis-cli", "set-backends")
PROGRAM = '#!/bin/sh\necho "$(basename "$0") $*" >> commands\n'
"""Stands for each of those programs."""
SERVER = """
import sys
from http.server import BaseHTTPRequestHandler, HTTPServer

class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        with open("posts", "ab") as posts:
            posts.write(self.path.encode() + self.rfile.read(int(self.headers["Content-Length"])))
        self.send_response(204)
        self.end_headers()

HTTPServer(("127.0.0.1", int(sys.argv[1])), Handler).serve_forever()
"""
KEY = "ssh-ed25519 AAAA"

TOGETHER = """
serfctl event motd noon; serfctl event invalidate home; serfctl event room one
until grep noon */motd && grep 'DEL page:home' commands && grep two roster.txt &&
    grep '^one,.* AAAA' known_hosts && grep ':82$' servers &&
    grep -q two inventory.db; do sleep 0.2; done
serfctl query kernel | grep -F "$(uname -r)"
serfctl members -name one | grep "arch=$(uname -m)"
"""
AFTER_A_FAILURE = """
until grep 'two failed' */journal.txt && grep 'open-ticket -- two' commands &&
    grep /failedtwo posts && grep 'two (.*) is down' posts; do sleep 0.2; done
"""
"""Two scripts for the working directory of `one`, which wait for the plugins' work."""
LOGGED = "joined: ['two']", "two joined at", "bytes free", "one asked for kernel"


def drop_ins():
    """Return the code of each plugin, by a name."""
    recorded = tomllib.loads((ROOT / "tests/releases" / LAST / "examples.toml").read_text())
    examples = [each["code"] for each in recorded["plugins"]]
    files = {}
    for number, code in enumerate(examples):
        if any(words in code for words in NO_DROP_INS):
            continue
        # The reference leaves this import out.
        if not re.search("^from serfd.*hookimpl", code, re.M):
            code = f"from serfd.hooks import hookimpl\n{code}"
        files[f"p{number}"] = code
    assert len(files) == len(examples) - len(NO_DROP_INS)
    return files


def tables(folder):
    """Return the plugins' settings as TOML."""
    return "".join(
        f"[plugins.{name}]\n{table.format(folder=folder)}\n"
        for name, code in drop_ins().items()
        for words, table in TABLES.items()
        if words in code
    )


def check_log(log):
    """Check the log of `one`, which has stopped."""
    assert [words for words in LOGGED if words not in log] == []
    assert re.findall(r".*(?:\[ERR|Traceback).*", log) == []
