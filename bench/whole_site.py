"""Requests that the site of docs/guides/whole-site.md loses: `python bench/whole_site.py PACKAGE`.

It needs root, and serfd's Debian package from `make deb`. A client on one of the hosts begins 200
requests a second at the site's address, however many still wait. Half of them are POSTs. It keeps
its connections alive, gives a request up after 10 s, and repeats none. The version that fails its
own test answers with 500, so a request that reaches it counts as failed. In two rows the clients
are 100 browsers instead, each with one connection, and a pause of 1 to 25 s after each request.

The first table is for planned work, and the second for power cuts. The exit status is 1 if a row
misses its target. In a power cut the link falls silent, and then all processes are killed. Unlike a
real cut, it loses no unwritten file.
"""

import argparse
import os
import re
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import NamedTuple

sys.path.append(str(Path(__file__).resolve().parents[1]))

from tests.end_to_end.http_load import Request
from tests.systemd.machines import Cut, Machine
from tests.systemd.whole_site import ADDRESS, Site, whole_site

RATE = 200
BROWSERS = 100
OUTAGE_MAX = 2.0
"""Seconds after the death of the address's holder within which the site must answer again."""
BUSY_TIME = 60.0
"""Seconds for which the site is watched with all cores busy, before a deploy begins."""


class Step(NamedTuple):
    """Something that happens to the site while the client sends."""

    name: str
    work: Callable[[], object]
    down: Machine | None = None
    """The host that goes down. A report that any other has failed is false."""
    moves: int | None = None
    """How often the address must move; by default once if its holder goes down."""
    has_browsers: bool = False
    """Whether the clients are browsers that pause, and keep no schedule."""


class Result(NamedTuple):
    """What the client and the hosts have seen during a step."""

    requests: list[Request]
    moves: int
    """How often a host has taken the address, even if it had it before."""
    false_failures: int
    """How often a host has listed one as failed that was not down."""
    is_steady: bool
    """Whether there was no false failure, and the address has moved only when it had to."""
    lateness: float | None
    """The most seconds by which a request has begun late; None if there is no schedule."""

    def last_cells(self) -> list[object]:
        """Return the cells that end a row of either table."""
        late = "-" if self.lateness is None else f"{self.lateness:.2f} s"
        slowest = max(each.seconds for each in self.requests if each.outcome == "200")
        load = f"{os.getloadavg()[0]:.1f}"
        return [f"{slowest:.2f} s", self.moves, self.false_failures, late, load]


LAST_COLUMNS = "slowest answer", "moves", "false failures", "client late by", "load average"


def observe(site: Site, step: Step) -> Result:
    """Carry out a step under load, and count in the hosts' logs what serfd has made of it."""
    holder, standby = site.balancers()
    # A client on the host that has the address would connect from it, and lose it at a move.
    client = standby if step.down is site.hosts[2] else site.hosts[2]
    since = time.time()
    with (
        site.with_browsers(client, BROWSERS) if step.has_browsers else site.under_load(client, RATE)
    ) as requests:
        step.work()
    read = f"journalctl --sync; journalctl --unit serfd --since @{since:.3f} --output cat"
    log = "".join(host.run(read) for host in site.hosts)
    moves = len(re.findall(rf"{re.escape(ADDRESS)}/\d+: taken", log))
    failed = re.findall(r"EventMemberFailed: (\S+)", log)
    false_failures = sum(step.down is None or name != step.down.name for name in failed)
    needed = int(step.down is holder) if step.moves is None else step.moves
    starts = sorted(each.began for each in requests)
    late = max(began - starts[0] - number / RATE for number, began in enumerate(starts))
    is_steady = moves == needed and not false_failures
    return Result(requests, moves, false_failures, is_steady, None if step.has_browsers else late)


def planned_work(site: Site) -> Iterator[Step]:
    """Yield each step when the one before it has ended."""

    def deploy(version: str) -> None:
        site.deploy(version)
        assert site.versions() == [version] * 3
        site.wait_until_well()

    def fail_to_deploy(version: str) -> None:
        site.deploy(version, works=False)
        site.wait_for_version("good")

    def restart_serfd() -> None:
        for host in (site.hosts[2], *reversed(site.balancers())):
            host.run("systemctl restart serfd")
            site.wait_until_well()

    def reboot(host: Machine) -> None:
        host.reboot()
        site.wait_until_well()

    yield Step("a good deploy", partial(deploy, "good"))
    for bad, what in (("crashes", "crashes"), ("fails-its-test", "fails its own test")):
        yield Step(f"a deploy that {what}", partial(fail_to_deploy, bad))
        yield Step("the next deploy", partial(deploy, "good"))
    for name, work in (
        ("a deploy that fails its own test", partial(fail_to_deploy, "fails-its-test")),
        ("the next deploy", partial(deploy, "good")),
    ):
        yield Step(f"{name}, with browsers that pause", work, has_browsers=True)
    with busy_cores(site):
        yield Step("a minute with all cores busy", partial(time.sleep, BUSY_TIME))
        yield Step("a deploy with all cores busy", partial(deploy, "good"))
    yield Step("a restart of serfd on all hosts", restart_serfd, moves=1)
    for role, host in roles(site):
        yield Step(f"a reboot of {role}", partial(reboot, host), host)


@contextmanager
def busy_cores(site: Site) -> Iterator[None]:
    """Run one endless loop for each core on each host, as a service beside serfd."""
    loops = f"for each in $(seq {os.cpu_count()}); do while :; do :; done & done; wait"
    for host in site.hosts:
        host.run(f"systemd-run --collect --unit busy sh -c '{loops}'")
    yield
    for host in site.hosts:
        host.run("systemctl stop busy")


def roles(site: Site) -> list[tuple[str, Machine]]:
    """Return each host with its role, in an order in which no role changes before its turn."""
    holder, standby = site.balancers()
    return [("the third host", site.hosts[2]), ("the standby", standby), ("the holder", holder)]


def measure_planned_work(site: Site) -> bool:
    """Print the first table, and return whether all rows have met their target."""
    print_head("during", "requests", "failed GETs", "failed POSTs", *LAST_COLUMNS)
    is_met = True
    for step in planned_work(site):
        result = observe(site, step)
        failed = [each for each in result.requests if each.outcome != "200"]
        is_met &= result.is_steady and not failed
        print_row(step.name, f"{len(result.requests):,}", *by_method(failed), *result.last_cells())
    return is_met


def measure_cuts(site: Site, rounds: int) -> bool:
    """Print the second table, and return whether all rows have met their target."""
    print_head(
        "power cut of", "requests", "failed GETs under way", "failed POSTs under way",
        "failed GETs begun later", "failed POSTs begun later", "the last of these began after",
        "first answer after", "well again after the boot", "status", *LAST_COLUMNS,
    )  # fmt: skip
    results = [measure_cut(site, *each) for _ in range(rounds) for each in roles(site)]
    return all(results)


def measure_cut(site: Site, role: str, host: Machine) -> bool:
    """Cut a host's power, boot it again, print a row, and return whether it meets the target."""
    cut, recovery = Cut(0.0, 0.0), 0.0
    warnings: list[str] = []

    def cut_and_boot() -> None:
        nonlocal cut, recovery
        with site.without_power(host) as cut:
            booted_at = time.monotonic()
        warnings.extend(site.wait_for_no_problems())
        recovery = time.monotonic() - booted_at

    is_holder = host is site.balancers()[0]
    result = observe(site, Step(role, cut_and_boot, host))
    lost = [each for each in result.requests if each.outcome != "200"]
    earlier = [each for each in lost if each.began <= cut.latest]
    failed = [each for each in lost if each.began > cut.latest]
    later = [each for each in result.requests if each.began > cut.latest and each.outcome == "200"]
    # Durations count from the earliest moment, so that they are never too short.
    outage = min(each.began + each.seconds for each in later) - cut.earliest
    last = max((each.began - cut.earliest for each in failed), default=0.0)
    print_row(
        role, f"{len(result.requests):,}", *by_method(earlier), *by_method(failed),
        f"{last:.2f} s" if failed else "-", f"{outage:.2f} s", f"{recovery:.0f} s",
        "; ".join(warnings) or "no problems", *result.last_cells(),
    )  # fmt: skip
    if is_holder:
        return result.is_steady and max(outage, last) <= OUTAGE_MAX
    return result.is_steady and not any(each.method == "GET" for each in failed)


def by_method(failed: Iterable[Request]) -> list[str]:
    """Return one cell for the GETs and one for the POSTs, with the count of each outcome."""
    counts = Counter((each.method, each.outcome) for each in failed)
    return [
        ", ".join(f"{count} ({why})" for (its, why), count in counts.items() if its == method)
        or "0"
        for method in ("GET", "POST")
    ]


def print_head(*columns: str) -> None:
    """Begin a table in Markdown."""
    print()
    print_row(*columns)
    print("|---|" + "---:|" * (len(columns) - 1))


def print_row(*cells: object) -> None:
    """Print a row of a table in Markdown."""
    print("|", " | ".join(map(str, cells)), "|", flush=True)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("package", type=Path, help="dist/serfd_*.deb")
    parser.add_argument("--cuts", type=int, default=3, help="how often each host loses its power")
    options = parser.parse_args()
    package = options.package.resolve()
    with tempfile.TemporaryDirectory() as folder, whole_site(Path(folder), package) as site:
        site.wait_until_well()
        results = [measure_planned_work(site), measure_cuts(site, options.cuts)]
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main())
