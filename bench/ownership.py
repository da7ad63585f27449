"""An address of three candidates, beside keepalived: `python bench/ownership.py [NAME ...]`.

Each measurement has its own network: three hosts and a client at one switch. serfd has a majority
quorum and otherwise its defaults. Needs root.
"""

import argparse
import os
import random
import shutil
import signal
import socket
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

from cluster import BIN, say, until

from tests.end_to_end.hosts import Host, Switch

ADDRESS = "10.9.0.100"
SERFD = """
node_name = "lb{number}"
bind = "10.9.0.{number}"
retry_join = ["10.9.0.1", "10.9.0.2", "10.9.0.3"]
retry_interval = "1s"
state_dir = "{folder}"
snapshot_path = "{folder}/snapshot"
rejoin_after_leave = true
"""
SERFD_ADDRESS = """
[plugins.vip.addresses."10.9.0.{last}/24"]
interface = "eth0"
tags = {{ health = "(|passing)" }}
prefer = ["lb1"]
{tuning}
"""
MAJORITY = 'quorum = "majority of 3"'
KEEPALIVED = """
track_file maintenance {{
    file {folder}/maintenance
    weight 0
}}
"""
KEEPALIVED_ADDRESS = """
vrrp_instance a{last} {{
    interface eth0
    virtual_router_id {last}
    priority {priority}
    {tuning}
    track_file {{
        maintenance
    }}
    virtual_ipaddress {{
        10.9.0.{last}/24
    }}
}}
"""
SETTLED = 13.0
"""Seconds after which a member that has started has no further effect: `settle`, and a little."""
AWAY = 15.0
"""Seconds of a reboot, a stall or a cut; the others notice the failure meanwhile."""
PROBE_INTERVAL = 0.005
STALL = 0.5
"""Seconds; a measurement is repeated if the whole machine has stood still for so long."""
IDLE_TIME, IDLE_ADDRESSES = 30.0, 10


class Program(NamedTuple):
    """What a column of the table measures."""

    title: str
    bin: Path | None
    """The folder of serfd and serfctl; None for keepalived."""


class Candidate:
    """A host with serfd or keepalived."""

    def __init__(self, host: Host, number: int, program: Program, folder: Path) -> None:
        self.host, self.number, self.program = host, number, program
        self._folder = folder / str(number)
        self._folder.mkdir()
        self._config = self._folder / "config.toml"
        self._process: subprocess.Popen[bytes] | None = None

    def configure(self, addresses: int, *, is_tuned: bool, has_quorum: bool) -> None:
        """`is_tuned`: to notice a failure within a second."""
        if self.program.bin is None:
            (self._folder / "maintenance").write_text("0")
            head, each = KEEPALIVED, KEEPALIVED_ADDRESS
            tuning = "version 3\nadvert_int 0.27" if is_tuned else ""
        else:
            head, each, tuning = SERFD, SERFD_ADDRESS, MAJORITY if has_quorum else ""
            head += 'fail_after = "1s"\n' if is_tuned else ""
        tables = (
            each.format(last=100 + index, priority=110 - self.number, tuning=tuning)
            for index in range(addresses)
        )
        head = head.format(number=self.number, folder=self._folder)
        self._config.write_text(head + "".join(tables))

    def start(self) -> None:
        path = self._config
        command = ["keepalived", "-nlPG", f"-f{path}", f"-p{path}.pid", f"-r{path}.vrrp"]
        if self.program.bin is not None:
            command = [str(self.program.bin / "serfd"), f"-config-file={path}"]
        with (self._folder / "log").open("ab") as log:
            self._process = subprocess.Popen(
                [*self.host.prefix, *command], stdout=log, stderr=log, start_new_session=True
            )
        if self.program.bin is not None:
            until(lambda: self._serfctl("info"), f"lb{self.number} answers", every=0.3)

    def stop(self) -> None:
        """Stop the daemon with the signal that its systemd unit sends."""
        assert self._process is not None
        self._process.send_signal(signal.SIGTERM if self.program.bin is None else signal.SIGUSR2)
        self._process.wait()

    def leave(self) -> None:
        if self.program.bin is None:
            self.stop()
        else:
            assert self._process is not None
            assert self._serfctl("leave")
            self._process.wait()

    def signal(self, number: int) -> None:
        """Send a signal to all of the daemon's processes."""
        assert self._process is not None
        os.killpg(self._process.pid, number)

    def kill(self) -> None:
        if self._process is not None and self._process.poll() is None:
            self.signal(signal.SIGKILL)
            self._process.wait()
        for name in ("pid", "vrrp"):  # or keepalived takes a zombie for a running daemon
            Path(f"{self._config}.{name}").unlink(missing_ok=True)

    def maintain(self, *, is_on: bool) -> None:
        if self.program.bin is None:
            (self._folder / "maintenance").write_text("1" if is_on else "0")
        else:
            assert self._serfctl("maint", "-enable" if is_on else "-disable")

    def packets_sent(self) -> int:
        lines = Path(f"/proc/{self.host.pid}/net/dev").read_text().splitlines()
        return next(int(line.split()[10]) for line in lines if "eth0:" in line)

    def _serfctl(self, *arguments: str) -> bool:
        assert self.program.bin is not None
        command = [*self.host.prefix, str(self.program.bin / "serfctl"), *arguments]
        return subprocess.run(command, capture_output=True, check=False).returncode == 0


class Site:
    """Three candidates, of which lb1 has the address, and a client."""

    def __init__(self, switch: Switch, program: Program, folder: Path) -> None:
        self.switch = switch
        *hosts, self._client = switch.hosts
        self.candidates = [Candidate(host, n, program, folder) for n, host in enumerate(hosts, 1)]

    def come_to_rest(self) -> None:
        """Wait until nothing is about to move, and lb1 has the address."""
        time.sleep(SETTLED + random.random())
        until(lambda: self.candidates[0].host.has(ADDRESS), "lb1 has the address", every=0.1)
        time.sleep(1)

    def outage(self, act: Callable[[], object]) -> float:
        """Return the longest time for which the client gets no answer, during and after `act`."""
        assert self._client.call(_answers)
        is_over = threading.Event()
        with ThreadPoolExecutor(1) as pool:
            longest = pool.submit(self._client.call, _longest_outage, is_over)
            try:
                act()
            finally:
                is_over.set()
            return longest.result()


def _longest_outage(is_over: threading.Event) -> float:
    longest = 0.0
    while not is_over.wait(PROBE_INTERVAL):
        start = time.monotonic()
        if not _answers():
            until(_answers, "the address answers again", every=0.001)
            longest = max(longest, time.monotonic() - start)
    return longest


def _answers() -> bool:
    """Whether a kernel refuses a connection to the address."""
    with suppress(OSError):
        try:
            socket.create_connection((ADDRESS, 9), timeout=PROBE_INTERVAL).close()
        except ConnectionRefusedError:
            return True
    return False


@contextmanager
def site(
    program: Program, *, addresses: int = 1, is_tuned: bool = False, has_quorum: bool = True
) -> Iterator[Site]:
    with ExitStack() as stack:
        folder = Path(tempfile.mkdtemp(prefix="ownership-"))
        if not os.environ.get("KEEP"):  # with KEEP=1, the logs stay
            stack.callback(shutil.rmtree, folder)
        switch = stack.enter_context(closing(Switch()))
        switch.connect(4)
        made = Site(switch, program, folder)
        for candidate in made.candidates:
            stack.callback(candidate.kill)
            candidate.configure(addresses, is_tuned=is_tuned, has_quorum=has_quorum)
            candidate.start()
        if addresses:
            made.come_to_rest()
        else:
            time.sleep(SETTLED)
        yield made


# What happens to one candidate. Each ends with that candidate running again.


def restart(site: Site, candidate: Candidate) -> None:
    candidate.stop()
    candidate.start()


def reboot(site: Site, candidate: Candidate) -> None:
    candidate.stop()
    candidate.host.ip("link set eth0 down")
    time.sleep(AWAY)
    candidate.host.ip("link set eth0 up")
    candidate.start()


def crash(site: Site, candidate: Candidate) -> None:
    candidate.kill()
    candidate.start()


def stall(site: Site, candidate: Candidate) -> None:
    candidate.signal(signal.SIGSTOP)
    time.sleep(AWAY)
    candidate.signal(signal.SIGCONT)


def cut(site: Site, candidate: Candidate) -> None:
    site.switch.part(candidate.number)
    time.sleep(AWAY)
    site.switch.heal(candidate.number)


def leave(site: Site, candidate: Candidate) -> None:
    candidate.leave()
    candidate.start()


def maintenance(site: Site, candidate: Candidate) -> None:
    candidate.maintain(is_on=True)
    time.sleep(2)
    candidate.maintain(is_on=False)


Mishap = Callable[[Site, Candidate], None]


_stalls: list[float] = []


def _note_stalls() -> None:
    while True:
        start = time.monotonic()
        time.sleep(0.05)
        if (took := time.monotonic() - start) > STALL:
            _stalls.append(took)


def _undisturbed(measure: Callable[..., float], *arguments: object) -> float:
    """Measure, up to three times: a machine that stands still takes every quorum with it."""
    for _ in range(2):
        before = len(_stalls)
        seconds = measure(*arguments)
        if len(_stalls) == before:
            return seconds
        longest = max(_stalls[before:])
        say(f"  discarded {seconds:.3f} s: the machine stood still for {longest:.1f} s")
    return measure(*arguments)


def _outage_of(site: Site, mishap: Mishap, candidate: Candidate) -> float:
    def act() -> None:
        mishap(site, candidate)
        site.come_to_rest()

    seconds = site.outage(act)
    say(f"  {candidate.program.title}, {mishap.__name__} of lb{candidate.number}: {seconds:.3f} s")
    return seconds


# The rows.


def holder_restarts(program: Program) -> float:
    """the holder restarts, worst of 3"""
    with site(program) as made:
        return max(_undisturbed(_outage_of, made, restart, made.candidates[0]) for _ in range(3))


def holder_reboots(program: Program) -> float:
    """the holder reboots, worst of 2"""
    with site(program) as made:
        return max(_undisturbed(_outage_of, made, reboot, made.candidates[0]) for _ in range(2))


def all_restart(program: Program) -> float:
    """all three restart in turn without a pause, as in an upgrade"""

    def in_turn(site: Site, _: Candidate) -> None:
        for candidate in site.candidates:
            restart(site, candidate)

    with site(program) as made:
        return max(_undisturbed(_outage_of, made, in_turn, made.candidates[0]) for _ in range(2))


def upgrade(old: Program, new: Program, order: tuple[int, ...]) -> float:
    """Return the longest outage while the candidates with these numbers are upgraded in turn."""

    def replacement(site: Site, candidate: Candidate) -> None:
        candidate.program = new
        restart(site, candidate)

    with site(old) as made:
        return max(_outage_of(made, replacement, made.candidates[number - 1]) for number in order)


def standby_suffers(program: Program) -> float:
    """mishaps of one standby while the other is in maintenance, worst of 7"""
    with site(program) as made:
        _, standby, resting = made.candidates
        resting.maintain(is_on=True)
        mishaps = (restart, crash, leave, reboot, stall, cut, maintenance)
        return max(_undisturbed(_outage_of, made, mishap, standby) for mishap in mishaps)


def cut_with_defaults(program: Program) -> float:
    """the holder is cut off, worst of 5"""
    return _cuts(program)


def cut_tuned(program: Program) -> float:
    """the same, tuned to 1 s"""
    return _cuts(program, is_tuned=True)


def cut_without_quorum(program: Program) -> float:
    """the same, tuned to 1 s, without `quorum`"""
    return _cuts(program, is_tuned=True, has_quorum=False)


def _cuts(program: Program, **settings: bool) -> float:
    def once() -> float:
        # A new site each time: `fail_after` pauses for a member that keeps failing and coming back.
        with site(program, **settings) as made:
            seconds = made.outage(lambda: (made.switch.part(1), time.sleep(1)))
        say(f"  {program.title}, cut of lb1, {settings}: {seconds:.3f} s")
        return seconds

    return max(_undisturbed(once) for _ in range(5))


def idle(program: Program) -> float:
    """idle packets a second for each address, of all three together"""

    def rate(addresses: int) -> float:
        with site(program, addresses=addresses) as made:
            time.sleep(16)  # until the joins and the addresses are no longer announced
            before = sum(each.packets_sent() for each in made.candidates)
            time.sleep(IDLE_TIME)
            return (sum(each.packets_sent() for each in made.candidates) - before) / IDLE_TIME

    return (rate(IDLE_ADDRESSES) - (0 if program.bin is None else rate(0))) / IDLE_ADDRESSES


ROWS = {
    "restart": holder_restarts, "reboot": holder_reboots, "all": all_restart,
    "standby": standby_suffers, "cut": cut_with_defaults, "cut-tuned": cut_tuned,
    "cut-no-quorum": cut_without_quorum, "idle": idle,
}  # fmt: skip
UPGRADES = {"the holder last": (3, 2, 1), "the holder first": (1, 2, 3)}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    names = [*ROWS, "upgrade"]
    parser.add_argument("names", nargs="*", help=f"of {', '.join(names)} (default: all)")
    parser.add_argument("--release", type=Path, help="the folder of an earlier serfd and serfctl")
    parser.add_argument("--alone", action="store_true", help="fill only the column of this serfd")
    parser.add_argument("--jobs", type=int, default=8, help="measurements at the same time")
    given = parser.parse_args()
    if unknown := set(given.names) - set(names):
        parser.error(f"unknown benchmark {unknown.pop()!r}, expected one of {', '.join(names)}")
    if os.geteuid():
        parser.error("only root can create the networks")
    names = given.names or names
    serfd = Program("serfd", BIN)
    release = Program("earlier release", given.release.resolve()) if given.release else None
    others = [] if given.alone else [release, Program("keepalived", None)]
    programs = [serfd, *filter(None, others)]
    threading.Thread(target=_note_stalls, daemon=True).start()
    with ThreadPoolExecutor(given.jobs) as pool:
        rows = {
            (row.__doc__, "" if row is idle else " s"): [
                pool.submit(row, each) for each in programs
            ]
            for name, row in ROWS.items()
            if name in names
        }
        for what, order in UPGRADES.items() if release and "upgrade" in names else ():
            title = f"all three are upgraded from the earlier release, {what}"
            rows[title, " s"] = [pool.submit(_undisturbed, upgrade, release, serfd, order)]
        print(f"| | {' | '.join(each.title for each in programs)} |")
        print(f"|---|{'---:|' * len(programs)}")
        for (title, unit), results in rows.items():
            cells = [f"{result.result():.2f}{unit}" for result in results]
            cells += ["–"] * (len(programs) - len(cells))
            print(f"| {title} | {' | '.join(cells)} |", flush=True)


if __name__ == "__main__":
    main()
