"""The service of the nemesis: HAProxy on three hosts, one virtual address, and a client.

What is audited comes from the kernel, from the running HAProxy and from the owner's programs.
"""

import re
import socket
import subprocess
import threading
import time
from collections import defaultdict
from contextlib import ExitStack, closing, suppress
from datetime import datetime
from http.client import HTTPConnection, HTTPException
from http.server import BaseHTTPRequestHandler
from math import inf
from pathlib import Path
from socketserver import ThreadingTCPServer

from jinja2 import Template

from serfd.sim.faults import Kind
from serfd.sim.truth import AFTERMATH, CUTS
from tests.end_to_end.hosts import INTERFACE
from tests.programs import require
from tests.sweep.audits import Complaint, Span

ADDRESS = "10.9.0.100"
CLIENT = "client"
TEMPLATE = Path(__file__).with_name("balancers.cfg.j2")
PROGRAM = 1.0
"""Seconds that `gained` and `lost` take."""
PATIENCE = 5.0
"""Seconds for which the client waits."""


class Balancers:
    def __init__(self, hosts, folder, start):
        """The first three `hosts` balance, the others but the client are backends.

        `start`: the date from which times are counted.
        """
        members = [name for name in hosts if name != CLIENT]
        self.names, self.backends = members[:3], members[3:]
        self._hosts, self._folder, self._start = hosts, folder, start
        self._listings, self._requests = [], []
        self._is_over = threading.Event()
        self._stack = ExitStack()
        self.close = self._stack.close

    def plugins(self, name):
        """Return the tables of a member's plugins."""
        if name not in self.names:
            return {}
        owned = {"tags": {"role": "balancer"}, "quorum": "majority of 3", "prefer": self.names}
        note = f"date +%s.%N' {{}}' >>{self._folder}/{name}.held"
        programs = {
            "gained": f"{note.format('gained')}; sleep {PROGRAM}",
            "lost": f"sleep {PROGRAM}; {note.format('lost')}",
        }
        return {
            "owner": {"things": {"db": {**owned, **programs, "sticky": True}}},
            "vip": {"addresses": {f'"{ADDRESS}/24"': {**owned, "interface": INTERFACE}}},
            "template": {
                "template": str(TEMPLATE),
                "target": str(self._folder / f"{name}.cfg"),
                "tags": {"role": "web"},
                "check": [require("haproxy"), "-c", "-f", "{}"],
                # HAProxy ignores the signal while it reloads.
                "reload": f"kill -USR2 $(cat {self._folder}/{name}.pid); sleep 1",
            },
        }

    def start(self):
        for name in self.backends:
            server = self._hosts[name].call(_Server, ("", 8080), _Backend)
            threading.Thread(target=server.serve_forever, args=(0.2,), daemon=True).start()
            self._stack.enter_context(server)
            self._stack.callback(server.shutdown)
        for name in self.names:
            (self._folder / f"{name}.held").touch()
            empty = Template(TEMPLATE.read_text()).render(name=name, members=())
            (self._folder / f"{name}.cfg").write_text(empty)
            self._spawn(name, "haproxy", "-W", "-db", "-f", f"{name}.cfg", "-p", f"{name}.pid")
            self._spawn(name, "ip", "-ts", "-oneline", "monitor", "address")

    @property
    def is_ready(self):
        """Whether all balancers have all backends, each thing one holder, and a request works."""
        return (
            all(self._listed(name) == set(self.backends) for name in self.names)
            and all(sum(one.until == inf for one in spans) == 1 for spans in self.holdings())
            and self._hosts[CLIENT].call(_request) == 200
        )

    def watch(self):
        """From now on, ask the balancers for their backends and send a request, every second."""

        def repeat(ask, answers):
            while not self._is_over.wait(1.0):
                answers.append((self._now, ask()))

        for arguments in (
            (lambda: {name: self._listed(name) for name in self.names}, self._listings),
            (lambda: self._hosts[CLIENT].call(_request), self._requests),
        ):
            (thread := threading.Thread(target=repeat, args=arguments)).start()
            self._stack.callback(thread.join)
        self._stack.callback(self._is_over.set)

    def holdings(self):
        """Return who had the address when, and who had the owner's thing."""
        changes = defaultdict(list)
        for name in self.names:
            for line in (self._folder / f"{name}.ip").read_text().splitlines():
                if f" {ADDRESS}/" in line:
                    date = datetime.fromisoformat(line[1 : line.index("]")]).timestamp()
                    changes[ADDRESS].append((date, name, "Deleted" not in line))
            for line in (self._folder / f"{name}.held").read_text().splitlines():
                changes["db"].append((float(line.split()[0]), name, "gained" in line))
        return [list(self._spans(what, changes[what])) for what in (ADDRESS, "db")]

    def audit(self, audit):
        """Yield the complaints."""
        of_address, of_thing = self.holdings()
        for spans, programs in ((of_address, 0.0), (of_thing, 2 * PROGRAM)):
            yield from audit.two_holders(spans, has_quorum=True, programs=programs)
            yield from audit.no_holder(spans, self.names, quorum=2)
        yield from audit.backends(self._listings, self.backends, self.names + self.backends)
        for at, status in self._requests:
            since, until = at - 2.0, at + PATIENCE
            holders = {one.who for one in of_address if one.since < since and until < one.until}
            spells = audit.truth.during(since, until, CUTS | {Kind.SLOW, Kind.LOSS})
            is_due = (
                holders
                and not any(not spell.who or holders & set(spell.who) for spell in spells)
                and set(self.backends) - audit.truth.ailing(at - AFTERMATH, until)
            )
            if audit.shares.judges("requests to the address succeed", is_due) and status != 200:
                yield Complaint(at, f"a request to the address fails: {status}")

    def __str__(self):
        served = sum(status == 200 for _, status in self._requests)
        of_address, of_thing = map(len, self.holdings())
        return (
            f"{served} of {len(self._requests)} requests served; "
            f"the address was taken {of_address} times, the thing {of_thing} times"
        )

    @property
    def _now(self):
        return time.time() - self._start

    def _spans(self, what, changes):
        current = {}
        for date, name, has_it in sorted(changes):
            if has_it and name not in current:
                current[name] = Span(name, what, date - self._start)
                yield current[name]
            elif not has_it and name in current:
                current.pop(name).until = date - self._start

    def _spawn(self, name, program, *arguments):
        argv = [*self._hosts[name].prefix, f"--wd={self._folder}", require(program), *arguments]
        with (self._folder / f"{name}.{program}").open("wb") as log:
            process = subprocess.Popen(argv, stdout=log, stderr=log)
        self._stack.enter_context(process)
        self._stack.callback(process.terminate)

    def _listed(self, name):
        """Return the backends of the running HAProxy. A worker that ends may not answer."""
        for _ in range(3):
            with suppress(OSError), socket.socket(socket.AF_UNIX) as client:
                client.settimeout(PATIENCE)
                client.connect(str(self._folder / f"{name}.sock"))
                client.sendall(b"show servers state\n")
                with client.makefile() as answer:
                    if state := answer.read():
                        return set(re.findall(r"^\d+ web \d+ (\S+)", state, re.MULTILINE))
        return None


class _Server(ThreadingTCPServer):
    daemon_threads = True

    def handle_error(self, *_):
        """Connections break in this network."""


class _Backend(BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response_only(200)
        self.end_headers()


def _request():
    try:
        with closing(HTTPConnection(ADDRESS, timeout=PATIENCE)) as connection:
            connection.request("GET", "/")
            with connection.getresponse() as response:
                return response.status
    except (OSError, HTTPException) as error:
        return repr(error)
