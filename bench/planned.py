"""Requests that planned work loses: `python bench/planned.py [BALANCER ...]`. Needs root.

Three web hosts stand behind two balancers, which share a `vip` and run the bundled templates. A
client sends 200 requests a second, half of them POSTs, over connections that it keeps alive, and
repeats none. A request takes 50 ms. The application needs a second to start, and drops its requests
when it is told to end.
"""

import argparse
import os
import shutil
import signal
import statistics
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

from cluster import BIN, say, until

from tests.end_to_end import http_load
from tests.end_to_end.hosts import Host, Switch

ADDRESS = "10.9.0.100"
RATE = 200
TEMPLATES = Path(__file__).parents[1] / "conf/templates"
AWAY = 8.0
"""Seconds for which a host that reboots is off the network; the others notice the failure."""
SETTLE = 3.0
"""Seconds after which lb1 takes the address back."""
WAITS = 10
"""How often `maint -wait` is timed."""

COMMON = """
node_name = "{name}"
bind = "10.9.0.{number}"
retry_join = ["10.9.0.1", "10.9.0.4", "10.9.0.5"]
retry_interval = "1s"
state_dir = "{folder}"
snapshot_path = "{folder}/snapshot"
"""
WEB = """
[services.web]
port = 8080
check = {{ http = "http://127.0.0.1:8080/health", interval = "1s" }}

[plugins.runner.jobs.deploy]
command = ["sh", "-c", "kill $(cat {folder}/app.pid)"]
unsigned = true
drain = "web"
healthy_min = 2
healthy_for = "2s"
"""
BALANCER = """
[tags]
role = "lb"

[plugins.template]
template = "{template}"
target = "{folder}/lb.conf"
service = "web"
check = {check}
reload = "{reload}; date +%s.%N >> {folder}/reloads"

[plugins.vip.addresses."{address}/24"]
interface = "eth0"
tags = {{ role = "lb" }}
prefer = ["lb1"]
settle = "{settle}s"
linger = "2s"
close_connections = "{reload}"
"""


class Program(NamedTuple):
    """How a balancer is set up, as docs/plugins/template.md says."""

    template: str
    check: str
    reload: str
    """`{}` is its process id."""
    command: str
    """`{}` is its file."""


PROGRAMS = {
    "haproxy": Program(
        "haproxy.cfg.j2", '["haproxy", "-c", "-f", "{}"]', "kill -USR2 {}", "haproxy -W -f {}"
    ),
    "nginx": Program(
        "nginx.conf.j2",
        '["nginx", "-t", "-c", "{}"]',
        "touch /run/serfd/closing; sleep 0.3; kill -HUP {} && sleep 0.2 && rm /run/serfd/closing",
        "nginx -g 'daemon off;' -c {}",
    ),
}
OWN_FILES = (
    "mount -t tmpfs none /run; mkdir /run/haproxy /run/serfd; "
    "for each in /var/log/nginx /var/lib/nginx; do mount -t tmpfs none $each; done"
)


class Machine:
    """A host with serfd, and with the application or a balancer."""

    def __init__(self, host: Host, name: str, number: int, folder: Path, balancer: str) -> None:
        self.host, self.name, self.number = host, name, number
        self.folder = folder = folder / name
        self.is_web = name.startswith("web")
        folder.mkdir()
        host.run("sh", "-c", OWN_FILES)
        template, check, reload, command = PROGRAMS[balancer]
        reload = reload.format(f"$(cat {folder}/lb.pid)")
        settings = (COMMON + (WEB if self.is_web else BALANCER)).format(
            name=name, number=number, folder=folder, template=TEMPLATES / template, check=check,
            reload=f"if [ -e {folder}/lb.pid ]; then {reload}; fi",
            address=ADDRESS, settle=SETTLE,
        )  # fmt: skip
        (folder / "serfd.toml").write_text(settings)
        serve = f"{sys.executable} {http_load.__file__} serve 8080 1"
        self._script = (
            f"while :; do {serve} & echo $! > {folder}/app.pid; wait; done"
            if self.is_web
            else f"exec {command.format(folder / 'lb.conf')}"
        )
        self._running: dict[str, subprocess.Popen[bytes]] = {}

    def start_serfd(self) -> None:
        self._start("serfd", f"exec {BIN}/serfd -config-file={self.folder}/serfd.toml")
        until(lambda: self._serfctl("info").returncode == 0, f"{self.name} answers", every=0.3)

    def stop_serfd(self) -> None:
        """Stop it as its unit does."""
        process = self._running.pop("serfd")
        process.send_signal(signal.SIGUSR2)
        process.wait()

    def start_program(self) -> None:
        self._start("program", self._script)
        if not self.is_web:
            until(lambda: self.host.run("ss", "-Hltn", "sport", "80"), "it listens", every=0.1)
            (self.folder / "lb.pid").write_text(str(self._running["program"].pid))

    def kill(self) -> None:
        (self.folder / "lb.pid").unlink(missing_ok=True)
        while self._running:
            process = self._running.popitem()[1]
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()

    def serfctl(self, *arguments: str) -> None:
        done = self._serfctl(*arguments)
        assert done.returncode == 0, done.stdout + done.stderr

    def lists_all(self) -> bool:
        with suppress(FileNotFoundError):
            return (self.folder / "lb.conf").read_text().count(":8080") == 3
        return False

    def _serfctl(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        command = [*self.host.prefix, str(BIN / "serfctl"), *arguments]
        return subprocess.run(command, capture_output=True, text=True, check=False)

    def _start(self, what: str, script: str) -> None:
        with (self.folder / f"{what}.log").open("ab") as log:
            self._running[what] = subprocess.Popen(
                [*self.host.prefix, "sh", "-c", script],
                stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True,
            )  # fmt: skip


class Site:
    """The five machines."""

    def __init__(self, switch: Switch, folder: Path, balancer: str) -> None:
        self.switch, self.folder = switch, folder
        names = ("web1", "web2", "web3", "lb1", "lb2")
        self.machines = [
            Machine(switch.hosts[index], name, index + 1, folder, balancer)
            for index, name in enumerate(names)
        ]
        self.webs, self.balancers = self.machines[:3], self.machines[3:]

    def come_to_rest(self) -> None:
        """Wait until both balancers have all instances, and lb1 has the address."""
        until(lambda: all(it.lists_all() for it in self.balancers), "all are listed", every=0.1)
        until(lambda: self.balancers[0].host.has(ADDRESS), "lb1 has the address", every=0.1)
        time.sleep(2)

    def requests_during(self, work: Callable[[Site], None]) -> list[http_load.Request]:
        """Return the requests that begin during the work."""
        path = self.folder / f"{work.__name__}.requests"
        command = [sys.executable, http_load.__file__, "send", ADDRESS, "80", str(RATE)]
        with path.open("wb") as output:
            client = subprocess.Popen([*self.switch.hosts[-1].prefix, *command], stdout=output)
        try:
            until(lambda: path.stat().st_size, "the client sends", every=0.1)
            work(self)
            self.come_to_rest()
            ended = time.monotonic()
            time.sleep(http_load.PATIENCE + 0.5)  # so that a request that hangs is counted
        finally:
            client.kill()
            client.wait()
        return [each for each in http_load.requests_in(path.read_text()) if each[0] < ended]


@contextmanager
def site(balancer: str) -> Iterator[Site]:
    with ExitStack() as stack:
        folder = Path(tempfile.mkdtemp(prefix="planned-"))
        folder.chmod(0o755)
        if os.environ.get("KEEP"):
            say(f"the logs stay in {folder}")
        else:
            stack.callback(shutil.rmtree, folder)
        switch = stack.enter_context(closing(Switch()))
        switch.connect(6)
        made = Site(switch, folder, balancer)
        for machine in made.machines:
            stack.callback(machine.kill)
            if machine.is_web:
                machine.start_program()
            machine.start_serfd()
        for machine in made.balancers:
            until(machine.lists_all, "all are listed", every=0.1)
            machine.start_program()
        made.come_to_rest()
        yield made


def deploy(site: Site) -> None:
    """a rolling deploy"""
    site.balancers[0].serfctl("run", "deploy")


def reboot(site: Site) -> None:
    """a reboot of each of the five hosts"""
    for machine in site.machines:
        # What serfd-drain.service runs when the machine shuts down.
        machine.serfctl("maint", "-enable", "-wait", "-force", "-until-restart")
        machine.stop_serfd()
        machine.kill()
        site.switch.part(machine.number)
        time.sleep(AWAY)
        site.switch.heal(machine.number)
        machine.start_program()
        machine.start_serfd()
        site.come_to_rest()


def upgrade(site: Site) -> None:
    """a restart of serfd on all five, as in an upgrade"""
    for machine in site.machines:
        machine.stop_serfd()
        machine.start_serfd()
    time.sleep(SETTLE)


def wait_after_reload(site: Site) -> list[float]:
    """Return how long `maint -wait -delay 0s` goes on after the last balancer's reload."""
    found = []
    for turn in range(WAITS):
        change = "-disable" if turn % 2 else "-enable"
        site.webs[0].serfctl("maint", change, "-wait", "-service", "web", "-delay", "0s")
        returned = time.time()
        reloads = ((it.folder / "reloads").read_text().split()[-1] for it in site.balancers)
        found.append(returned - max(map(float, reloads)))
    return found


WORKS = {each.__name__: each for each in (deploy, reboot, upgrade)}


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("balancers", nargs="*", help="haproxy, nginx (default: both)")
    parser.add_argument("--only", action="append", choices=[*WORKS, "wait"], help="only this row")
    given = parser.parse_args()
    if unknown := set(given.balancers) - PROGRAMS.keys():
        parser.error(f"unknown balancer {unknown.pop()!r}, expected haproxy or nginx")
    if os.geteuid():
        parser.error("only root can create the networks")
    os.environ["PATH"] += ":/usr/sbin"
    print("| balancer | during | requests | failed | slowest |\n|---|---|---:|---:|---:|")
    waits, lost = {}, 0
    for balancer in given.balancers or PROGRAMS:
        with site(balancer) as made:
            for name, work in WORKS.items():
                if name not in (given.only or WORKS):
                    continue
                requests = made.requests_during(work)
                failed = Counter(each.outcome for each in requests if each.outcome != "200")
                slowest = max(each.seconds for each in requests)
                lost += failed.total()
                cells = (work.__doc__, f"{len(requests):,}", failed.total(), f"{slowest:.2f} s")
                print(f"| {balancer} | {' | '.join(map(str, cells))} |", flush=True)
                if failed:
                    say(f"  {dict(failed)}")
            if "wait" in (given.only or ["wait"]):
                waits[balancer] = wait_after_reload(made)
    for balancer, found in waits.items():
        median = statistics.median(found)
        print(
            f"\nWith {balancer}, `maint -wait` ended {median:.2f} s after the last reload "
            f"(median of {WAITS}; from {min(found):.2f} to {max(found):.2f} s; goal: 0.3 s)."
        )
    return 1 if lost else 0


if __name__ == "__main__":
    sys.exit(main())
