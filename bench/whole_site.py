"""Requests that the site of docs/guides/whole-site.md loses: `python bench/whole_site.py PACKAGE`.

It needs root, and serfd's Debian package from `make deb`. A client sends 200 requests a second to
the site's address, half of them POSTs, over connections that it keeps alive, and repeats none. The
version that fails its own test answers with 500, so a request that reaches it counts as failed.
"""

import argparse
import sys
import tempfile
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1]))

from tests.systemd.machines import Machine
from tests.systemd.whole_site import ADDRESS, Site, whole_site

RATE = 200


def steps(site: Site) -> Iterator[tuple[str, Machine, Callable[[], object]]]:
    """Yield each step's name, the host of the client meanwhile, and the work."""
    one, two, three = site.hosts

    def restart_serfd() -> None:
        for host in site.hosts:
            host.run("systemctl restart serfd")
            host.until("serfctl owner | grep -w held")
            site.settle()

    def deploy(version: str) -> None:
        site.deploy(version)
        assert site.versions() == [version] * 3
        site.settle()

    def fail_to_deploy(version: str) -> None:
        site.deploy(version, works=False)
        site.wait_for_version("good")

    def reboot(host: Machine) -> None:
        host.reboot()
        site.settle()

    yield "a good deploy", three, partial(deploy, "good")
    for bad, what in (("crashes", "crashes"), ("fails-its-test", "fails its own test")):
        yield f"a deploy that {what}", three, partial(fail_to_deploy, bad)
        yield "the next deploy", three, partial(deploy, "good")
    yield "a restart of serfd on all hosts", three, restart_serfd
    # A client on the host that has the address would connect from it, and lose it at a move.
    standby = two if ADDRESS in one.run("ip address") else one
    yield "a reboot of three", standby, partial(reboot, three)
    for host in (one, two):
        yield f"a reboot of {host.name}", three, partial(reboot, host)


def measure(site: Site) -> int:
    """Print a row for each step, and return how many requests have failed."""
    print("| during | requests | failed |\n|---|---:|---:|")
    lost = 0
    for name, client, work in steps(site):
        with site.under_load(client, RATE) as outcomes:
            work()
        failed = {outcome: count for outcome, count in outcomes.items() if outcome != "200"}
        lost += sum(failed.values())
        print(f"| {name} | {outcomes.total():,} | {failed or 0} |", flush=True)
    return lost


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("package", type=Path, help="dist/serfd_*.deb")
    package = parser.parse_args().package
    with tempfile.TemporaryDirectory() as folder, whole_site(Path(folder), package) as site:
        site.settle()
        return 1 if measure(site) else 0


if __name__ == "__main__":
    sys.exit(main())
