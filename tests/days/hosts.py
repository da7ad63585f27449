"""A day's daemons, each with a folder and a loopback address, and serfctl to talk to them.

Paths are relative to the day's folder. `SERFD_BIN` names the folder of another serfd and serfctl.
"""

import hashlib
import json
import os
import shutil
import signal
import subprocess
import sys
import time
from dataclasses import dataclass
from pathlib import Path
from urllib.request import ProxyHandler, Request, build_opener

from tests.days.handlers import TIMEOUT, alerts, receiver
from tests.days.handlers.drop_in import drop_in_source, program_hook_source
from tests.days.plan import HOOK_TABLES, PAGER
from tests.days.record import ALARMS_FILE

BIN = Path(os.environ.get("SERFD_BIN") or Path(sys.executable).parent).absolute()
SCRIPT = Path(__file__).parent / "handlers" / "handler.sh"
FILTERS = ["user:deploy", "user:purge", "user:backup", "user:last"]
ALERT_SETTINGS = {"plugin": "webhook", "events": ["problems"], "once": True}
SIGNALS = {"restart": signal.SIGTERM, "kill": signal.SIGKILL, "leave": signal.SIGINT}
TOKEN = "the-operator-of-a-day"
PATIENCE = 120
"""The seconds after which a daemon counts as not answering."""


class NoAnswer(Exception):
    """A daemon has ended unasked, or does not do what the day needs to go on."""


@dataclass(frozen=True)
class Row:
    """A line of `serfctl deliveries`."""

    host: str
    table: str
    number: int
    """The event's number; 0 for a change of members."""
    state: str
    name: str = ""
    id: str = ""
    error: str = ""


class Hosts:
    def __init__(self, plan):
        self._plan = plan
        self.roles = dict(plan.roles)
        self._daemons = {}
        shutil.copy(SCRIPT, SCRIPT.name)

    @property
    def members(self):
        """The hosts that have joined and not left, even if their daemon is down for a restart."""
        return set(self._daemons)

    def start(self, host):
        with open(f"{host}/log", "a") as log:
            argv = [BIN / "serfd", "--config", f"{host}/serfd.toml"]
            self._daemons[host] = subprocess.Popen(argv, stdout=log, stderr=log)
        self.wait_for_agreement()

    def stop(self, host, how):
        self._daemons[host].send_signal(SIGNALS[how])
        self._daemons[host].wait(PATIENCE)
        if how == "leave":
            del self._daemons[host]

    def crashed(self):
        return [host for host, daemon in self._daemons.items() if daemon.poll()]

    def serfctl(self, host, command, *arguments):
        """Return the command's JSON, or {} if it fails without any."""
        argv = [BIN / "serfctl", command, "-json", f"-rpc-addr={_rpc_address(host)}", *arguments]
        done = subprocess.run(argv, capture_output=True, text=True, timeout=PATIENCE)
        with open(f"{host}/serfctl.log", "a") as log:
            output = done.stdout + done.stderr
            print(time.time(), command, *arguments, *output.split(), file=log)
        return json.loads(done.stdout or "{}")

    def dashboard(self, host, *, logs_in):
        """Return the JSON from which the dashboard draws its problems."""
        headers = {"Authorization": f"Bearer {TOKEN}"} if logs_in else {}
        request = Request(f"http://{_http_address(host)}/v1/cluster", headers=headers)
        try:
            with build_opener(ProxyHandler({})).open(request, timeout=PATIENCE) as answer:
                return json.load(answer)
        except OSError as error:
            raise NoAnswer(f"{host} does not serve its dashboard: {error}") from error

    def deliveries(self, host, *table):
        return [
            Row(
                host=host,
                table=row["plugin"],
                number=int(row["payload"].split()[0]) if row["payload"] else 0,
                state=row["state"],
                name=row["name"],
                id=row["id"],
                error=row["error"],
            )
            for row in self.serfctl(host, "deliveries", *table)["deliveries"]
        ]

    def wait_until(self, hosts, condition, description):
        """Wait until `condition(host)` has held for each of the hosts."""
        deadline = time.time() + PATIENCE
        for host in sorted(hosts):
            while not condition(host):
                if self._daemons[host].poll() is not None:
                    raise NoAnswer(f"the daemon of {host} has ended")
                if time.time() >= deadline:
                    raise NoAnswer(f"{host} does not {description}")
                time.sleep(0.4)  # between two looks at the condition

    def wait_for_agreement(self):
        self.wait_until(self.members, self._lists_members, "list the members with their roles")

    def _lists_members(self, host):
        rows = self.serfctl(host, "members", "-status=alive").get("members", [])
        listed = {row["name"]: row["tags"].get("role") for row in rows}
        return listed == {member: self.roles[member] for member in self.members}

    def configure(self, host, revision):
        """Write a host's files. Each revision changes the plugins, so that a reload has work."""
        folder = Path(host).absolute()
        drop_ins = folder / "plugins"
        drop_ins.mkdir(parents=True, exist_ok=True)
        settings = {
            "node_name": host,
            "bind": _address(host),
            "rpc_addr": _rpc_address(host),
            "state_dir": str(folder / "state"),
            "drop_in_dir": str(drop_ins),
            "tags.role": self.roles[host],
            "retry_join": [] if host == "n1" else [_address("n1")],
            "plugins.http.listen": [_http_address(host)],
            "plugins.http.tokens.operator.sha256": hashlib.sha256(TOKEN.encode()).hexdigest(),
            "plugins.http.tokens.operator.rights": "admin",
        }
        for table, own in alerts.TABLES.items():
            for key, value in (ALERT_SETTINGS | own).items():
                settings[f"plugins.{table}.{key}"] = value
        timeout = f"{TIMEOUT * 1000 + revision}ms"
        for table, options in (self._plan.tables | {PAGER: {}}).items():
            for key, value in (self._table_settings(table, timeout) | options).items():
                settings[f"plugins.{table}.{key}"] = value
            if table in HOOK_TABLES:
                source = drop_in_source(table, options, revision)
                if self._plan.has_programs:
                    source = program_hook_source(table, SCRIPT.name, revision)
                (drop_ins / f"{table}.py").write_text(source)
        lines = [f"{key} = {json.dumps(value)}\n" for key, value in settings.items()]
        (folder / "serfd.toml").write_text("".join(lines))

    def _table_settings(self, table, timeout):
        if table in HOOK_TABLES:
            return {"hook_timeout": timeout} if self._plan.has_hangs else {}
        if table == "my_post":
            return {"plugin": "webhook", "timeout": timeout, "url": receiver.URL, "events": FILTERS}
        if table == PAGER:
            handlers = [f"member-failed=date +%s >> {ALARMS_FILE}"]
        else:
            parts = ["1", "2"] if table == "my_pair" else ["1"]
            handlers = [f"{','.join(FILTERS)}=sh {SCRIPT.name} {table} {part}" for part in parts]
        return {"plugin": "script", "timeout": timeout, "handlers": handlers}


def _address(host):
    return f"127.0.0.1{host.removeprefix('n')}"


def _rpc_address(host):
    return f"{_address(host)}:7373"


def _http_address(host):
    return f"{_address(host)}:7380"
