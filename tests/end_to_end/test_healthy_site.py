"""A healthy site raises no alert in a game day, on real daemons with default settings.

Most of its scripts are filters, as Serf's users write them: they ignore an event by exiting with 1.
"""

import json
import os
import signal
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer
from threading import Event, Thread

import pytest

from serfd.agent.boot_file import INVOCATION_LINK
from tests.end_to_end.processes import LIMIT, SERFCTL, all_see, run, toml, until
from tests.end_to_end.user_events import send_events

pytestmark = [
    pytest.mark.daemon,
    pytest.mark.long,
    pytest.mark.skipif(os.path.islink(INVOCATION_LINK), reason="serfd would go by this systemd"),
]

ROLES = {"n1": "db", "n2": "db", "n3": "web"}
SLOW = 100
"""Seconds of slow work. serfd would warn of a script without a `timeout` after 90."""
REBOOT = 30
"""Seconds for which the rebooting host is failed. serfd would page after 15."""
ALERT_LIMIT = 180

NOTE = """#!/bin/sh
echo "$*" >> notes
"""
SLOW_WORK = f"""#!/bin/sh
./note "$1 begins"
sleep {SLOW}
./note "$1 is slow"
for _ in $(seq 600); do [ -e evening ] && break; sleep 1; done
./note "$1 ends"
"""
SLOW_FILTER = """#!/bin/sh
[ "$SERF_USER_EVENT" = scan ] || exit 1
./note "$SERF_SELF_NAME scans"
for _ in $(seq 120); do [ -e "$SERF_SELF_NAME/has-stopped" ] && break; sleep 0.5; done
grep -q virus
"""
SYSTEMCTL = """#!/bin/sh
case "$*" in
    is-system-running) cat "$(dirname "$0")/state" ;;
    *SoftRebootsCount*) cat "$(dirname "$0")/boots" ;;
esac
"""
HOOK = """
import asyncio

from serfd.hooks import hookimpl


@hookimpl
async def user_event(agent, event):
    if event.name == "warm":
        await agent.run(["./note", agent.name, "warms"], check=True)
        await asyncio.sleep(3)
"""
FILTERS = [
    "user=./scan",
    "user=grep -q release && ./note $SERF_SELF_NAME releases",
    "member-join=grep -q role=cache && ./note $SERF_SELF_NAME adds a cache",
    'member-leave,member-failed=[ "$SERF_SELF_ROLE" = lb ] && ./note $SERF_SELF_NAME removes',
    '*=[ "$SERF_USER_EVENT" = audit ] && ./note $SERF_SELF_NAME audits',
    'query=[ "$SERF_SELF_ROLE" = web ] && echo ready',
    'user:deploy=if [ "$SERF_SELF_ROLE" = web ]; then ./note $SERF_SELF_NAME deploys; fi',
    "user:broken=exit 3",
]


def config_of(name, folder, url):
    once_handlers = [
        "user:report=sleep 2; ./note reported",
        "member-down,member-up=./note paged $SERF_EVENT",
    ]
    jobs = {
        "dump": {"command": ["./slow", f"{name} dump"], "unsigned": True, "tags": {"name": "n1"}},
        "sweep": {"command": ["./note", "swept"], "every": "20s", "once": True},
    }
    plugins = {
        "alerts": {"plugin": "webhook", "url": url, "events": ["problems"], "once": True},
        "office": {"plugin": "script", "handlers": once_handlers, "once": True},
        "runner": {"jobs": jobs},
    }
    if ROLES[name] == "db":
        backup = "user:backup=[ -e evening ] || ./slow $SERF_SELF_NAME' backup'"
        plugins["backup"] = {"plugin": "script", "handlers": [backup], "timeout": "15m"}
        index = "user:index=sleep 20; ./note $SERF_SELF_NAME indexed"
        plugins["index"] = {"plugin": "script", "handlers": [index]}
    return {
        "tags": {"role": ROLES[name], "name": name},
        "drop_in_dir": str(folder / name / "plugins"),
        "event_handlers": FILTERS,
        "plugins": plugins,
    }


def write_program(path, text):
    path.write_text(text)
    path.chmod(0o755)


class Site:
    """Three hosts that share a folder. Each has a subfolder for its drop-in and `systemctl`."""

    def __init__(self, agents, folder, url):
        self._folder = folder
        self._url = url
        write_program(folder / "note", NOTE)
        write_program(folder / "slow", SLOW_WORK)
        write_program(folder / "scan", SLOW_FILTER)
        (folder / "notes").touch()
        self.hosts = {name: self._start(agents, name) for name in ROLES}
        first, *others = self.hosts.values()
        for host in others:
            host.join(first)
        self.wait_for_all()

    def _start(self, agents, name):
        own = self._folder / name
        (own / "plugins").mkdir(parents=True)
        (own / "plugins" / "cache.py").write_text(HOOK)
        write_program(own / "systemctl", SYSTEMCTL)
        (own / "state").write_text("running\n")
        (own / "boots").write_text("0\n")
        config = config_of(name, self._folder, self._url)
        env = {"PATH": f"{own}:{os.environ['PATH']}"}
        return agents.start("serfd", name, config=config, env=env)

    def wait_for_all(self):
        all_see(self.hosts.values(), **dict.fromkeys(ROLES, "alive"))

    def serfctl(self, name, command, *words):
        done = run(SERFCTL, command, f"-rpc-addr={self.hosts[name].rpc_addr}", *words)
        assert done.returncode == 0, done
        return done.stdout

    def send(self, *names):
        send_events(self.hosts["n1"], *names)

    def problems(self):
        address = f"-rpc-addr={self.hosts['n1'].rpc_addr}"
        return json.loads(run(SERFCTL, "status", address, "-all", "-json").stdout)["problems"]

    def notes(self):
        return (self._folder / "notes").read_text().splitlines()

    def wait_for(self, *notes, times=1, limit=LIMIT):
        for note in notes:
            until(note, lambda note=note: self.notes().count(note) >= times, limit=limit)

    def reload(self, name):
        """Reload with a new drop-in and a further handler, so that both are replaced."""
        (self._folder / name / "plugins" / "cache.py").write_text(f"{HOOK}# edited\n")
        config = config_of(name, self._folder, self._url)
        config["event_handlers"] = [*FILTERS, "member-reap=grep -q role=cache"]
        (self._folder / f"{name}.toml").write_text(toml(config))
        self.serfctl(name, "reload")

    def stop(self, name):
        """Stop a daemon while a filter runs, which ignores its event only after that."""
        self.serfctl("n1", "event", f"-node={name}", "scan")
        self.wait_for(f"{name} scans")
        self.hosts[name].signal(signal.SIGUSR2)  # as the systemd unit does
        self.hosts[name].exit_code()
        (self._folder / name / "has-stopped").touch()

    def start(self, name):
        self.hosts[name].restart()
        self.wait_for_all()

    def shut_down(self, name):
        (self._folder / name / "state").write_text("stopping\n")
        self.stop(name)

    def boot(self, name):
        (self._folder / name / "state").write_text("running\n")
        (self._folder / name / "boots").write_text("1\n")
        self.start(name)


@contextmanager
def steady_events(site):
    """Within the block, send events that no handler names, and that every filter ignores."""
    is_over = Event()

    def send():
        while not is_over.wait(0.5):
            site.send("tick")

    with ThreadPoolExecutor(1) as pool:
        sending = pool.submit(send)
        try:
            yield
        finally:
            is_over.set()
        sending.result()


@pytest.fixture
def receiver():
    """The URL of a webhook's receiver, and the list of the problems that it gets."""
    posted = []

    class Receiver(BaseHTTPRequestHandler):
        def do_POST(self):
            post = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
            posted.extend(post["problems"])
            self.send_response_only(200)
            self.end_headers()

    with HTTPServer(("127.0.0.1", 0), Receiver) as server:
        Thread(target=server.serve_forever, daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}/", posted
        server.shutdown()


def begin_the_work(site):
    site.send("backup", "backup", "index", "index", "audit", "deploy", "report")
    site.serfctl("n1", "event", "run", '{"job": "dump"}')
    site.serfctl("n1", "event", "news", "release 1.2")
    until("n3 answers", lambda: "ready" in site.serfctl("n1", "query", "load"))
    site.wait_for("n1 backup begins", "n2 backup begins", "n1 dump begins", "n3 deploys")
    site.wait_for(*(f"{name} {deed}" for name in ROLES for deed in ("audits", "releases")))


def reload_and_restart(site):
    for times, name in enumerate(ROLES, 1):
        site.send("warm", "report")
        site.wait_for(f"{name} warms", times=times)
        site.reload(name)
    site.send("warm", "report")
    site.wait_for("n2 warms", times=4)
    site.stop("n2")
    site.send("deploy", "report")
    site.start("n2")
    site.wait_for("n3 deploys", times=2)


def reboot(site):
    site.send("report")
    site.shut_down("n3")
    all_see([site.hosts["n1"], site.hosts["n2"]], n3="failed")
    site.send("report", "audit", "warm")
    time.sleep(REBOOT)  # no condition: a host takes this long to boot
    site.boot("n3")
    site.send("deploy", "report")
    site.wait_for("n3 deploys", times=3)
    site.wait_for("reported", times=9)


def test_filters_slow_work_reloads_a_restart_and_a_reboot_raise_no_alert(
    agents, tmp_path, receiver
):
    url, posted = receiver
    site = Site(agents, tmp_path, url)
    slow_work = ["n1 backup", "n2 backup", "n1 dump"]
    with steady_events(site):
        begin_the_work(site)
        reload_and_restart(site)
        reboot(site)
    site.wait_for(*(f"{work} is slow" for work in slow_work), limit=SLOW + LIMIT)
    site.wait_for("n1 indexed", "n2 indexed", times=2)

    # A real failure shows that alerts arrive. Any older problem is posted no later than this one.
    site.send("broken")
    real = "script user:broken"
    until("the alert", lambda: real in [it["subject"] for it in posted], limit=ALERT_LIMIT)
    (tmp_path / "evening").touch()
    site.wait_for(*(f"{work} ends" for work in slow_work))

    false = [it["cause"] for it in [*posted, *site.problems()] if it["subject"] != real]
    false += [note for note in site.notes() if note.startswith("paged")]
    assert not false, "\n".join(false)
    assert "swept" in site.notes()
    assert "not run" in site.serfctl("n3", "deliveries", "script"), "n3 has not seen its reboot"
