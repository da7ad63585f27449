"""docs/guides/whole-site.md, with the Debian package and Docker. `make test-site` runs it."""

import re
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial

import pytest

from tests.end_to_end.processes import until
from tests.systemd.machines import SOURCE
from tests.systemd.whole_site import (
    ADDRESS,
    DEPLOY_LIMIT,
    IMAGE_PYTHON,
    LOAD,
    PAGE,
    SLOW_START,
    VERSIONS,
    Site,
)

FOR_SERFD = "nsenter --mount --target $(systemctl show -P MainPID serfd)"
"""Runs the command that follows with serfd's view of the files."""
REQUEST = f"curl --fail --silent --max-time 5 http://{ADDRESS}/"
START_DATABASE = f"systemd-run --collect --unit database {LOAD} serve 5432"
CLOSE_PORT = """table inet mistake {
    chain input { type filter hook input priority 0; iifname eth0 tcp dport 80 drop; }
}"""


def test_the_reader_edits_as_few_lines_as_the_page_says_and_writes_no_rule() -> None:
    files = "".join(path.read_text() for path in (SOURCE / "conf/examples/site").iterdir())
    assert (files.count("# EDIT"), "the ten lines" in PAGE) == (10, True)
    assert not re.search(r"systemctl edit|/etc/systemd|/etc/polkit", PAGE + files)


@pytest.mark.interop("debootstrap", "ip", "systemd-nspawn")
def test_the_site_survives_planned_work_and_a_power_cut_and_tells_of_a_crash_loop(
    site: Site,
) -> None:
    one, two, three = site.hosts
    site.settle()
    assert site.versions() == ["1.28"] * 3
    three.write("/etc/resolv.conf", f"nameserver {one.address}\n")
    found = three.run("getent hosts web.service.serf.internal").split()[::2]
    assert sorted(found) == [host.address for host in site.hosts]

    with site.under_load(three, rate=50) as requests:
        with site.with_browsers(three, 50) as pages:
            assert "missing_library" in site.deploy("crashes", works=False)
            site.wait_for_version("1.28")
            assert "missing_library" in one.run("cat ~serfd/crash-of-shop.log")
            site.deploy("good")
        assert site.versions() == ["good"] * 3
        site.balancers()[0].reboot()
        site.settle()
    assert [each for each in requests + pages if each.outcome != "200"] == []
    assert "good" in two.run("serfctl deploys")
    assert "<title>" in two.run("curl -fsSL http://127.0.0.1:7380/")
    check_late_death(site)
    check_power_cut(site)
    site.subscribe_to_problems()
    check_slow_reboot(site)
    with nearly_full_disk(site):  # whose alert takes a minute
        check_stock_haproxy(site)
    check_full_disk(site)
    with after_a_closed_port(site):  # whose problem ends with the job's next run
        three.run(START_DATABASE)
        site.deploy("fragile")
    check_database_outage(site)
    check_crash_loop(site)

    # The last versions that the first host has started are dies-late, good and the fragile ones.
    kept = one.run("docker images --format '{{.Tag}}' shop").split()
    assert VERSIONS.keys() - kept == {"crashes", "1.28"}


def check_late_death(site: Site) -> None:
    """A version passes all tests, and dies 25 s after its start. Nobody types a further command."""
    shown = site.deploy("dies-late", works=False)
    assert re.search(r"an instance of web on \w+ has (turned critical|vanished)", shown), shown
    site.wait_for_version("good")
    site.wait_for_no_problems()
    assert re.search(r" dies-late .* failed", site.hosts[0].run("serfctl deploys"))


def check_power_cut(site: Site) -> None:
    """The balancer without the address dies, and its container with it."""
    site.wait_until_well()
    holder, standby = site.balancers()
    with site.under_load(site.hosts[2], rate=50) as requests:
        with site.without_power(standby) as cut:
            shown = holder.fails("serfctl status -all -strict")
        site.wait_for_no_problems()
    later = [each for each in requests if each.began > cut.latest]
    assert later
    assert [each for each in later if each.outcome != "200"] == [], cut
    assert re.search(f"Failed: +{standby.name}", shown)
    assert site.versions() == ["good"] * 3


def check_slow_reboot(site: Site) -> None:
    """The balancer with the address reboots, and its application then takes long to start."""
    holder, standby = site.balancers()
    as_serfd_sees_it = f"{FOR_SERFD} cat /proc/sys/kernel/random/boot_id"
    boot = holder.run(as_serfd_sees_it)
    holder.run("touch /srv/slow; docker cp /srv/slow $(docker ps --quiet):/slow")
    before, raised = site.alert_summaries(), set()

    def is_back() -> bool:
        raised.update(site.alert_summaries() - before)
        return holder.address in standby.run("cat /etc/haproxy/haproxy.cfg")

    with site.under_load(site.hosts[2], rate=50) as requests:
        began = time.monotonic()
        holder.reboot()
        until(f"{holder.name} gets requests again", is_back, limit=DEPLOY_LIMIT)
        assert time.monotonic() - began > SLOW_START
        site.wait_until_well()
    assert holder.run(as_serfd_sees_it) != boot
    assert raised | (site.alert_summaries() - before) == set()
    assert [each for each in requests if each.outcome != "200"] == []


@contextmanager
def nearly_full_disk(site: Site) -> Iterator[None]:
    """The third host's disk fills up. The hosts share theirs, so its serfd is shown another one."""
    three = site.hosts[2]
    three.run(f"{FOR_SERFD} mount -t tmpfs -o size=1000k tmpfs /var/lib/docker")
    three.run(f"{FOR_SERFD} fallocate --length 920k /var/lib/docker/images")
    yield
    words = "/var/lib/docker is 92% full"
    until("the disk's alert fires", lambda: words in str(site.alert_summaries()), limit=180)
    site.wait_until_well()
    three.run(f"{FOR_SERFD} umount /var/lib/docker")
    three.until(f"! serfctl status -all | grep '{words}'")


def check_stock_haproxy(site: Site) -> None:
    """A balancer lacks the template, so its HAProxy runs with Debian's file, and has no port."""
    (holder, standby), three = site.balancers(), site.hosts[2]
    with site.under_load(three, rate=50) as requests:
        standby.run("systemctl stop serfd; rm /etc/serfd/haproxy.cfg.j2")
        standby.write("/etc/haproxy/haproxy.cfg", three.run("cat /etc/haproxy/haproxy.cfg"))
        standby.run("systemctl restart haproxy; systemctl start serfd")
        three.until("serfctl status -all | grep \"check 'haproxy' is critical\"")
        three.until("serfctl members | grep unfit-")
        standby.run("systemctl is-active haproxy")
        three.fails(f"serfctl owner -move {ADDRESS} -to {standby.name}")
        assert ADDRESS not in standby.run("ip address")
        standby.run("cp ~/shop/haproxy.cfg.j2 /etc/serfd")
        site.wait_until_well()
    assert site.balancers()[0] is holder
    assert [each for each in requests if each.outcome != "200"] == []


def check_full_disk(site: Site) -> None:
    """The holder's disk is full: its application answers 500, and serfd cannot write the list."""
    holder, three = site.balancers()[0], site.hosts[2]
    holder.run(
        f"{FOR_SERFD} sh -ec 'cp -a /etc/haproxy /tmp; mount -t tmpfs -o size=100k tmpfs "
        "/etc/haproxy; cp -a /tmp/haproxy/. /etc/haproxy; ! cat /dev/zero > /etc/haproxy/log'"
    )
    holder.run("touch /srv/disk-is-full; docker cp /srv/disk-is-full $(docker ps --quiet):/")
    three.until("serfctl status -all | grep 'No space left on device'")
    three.until(" && ".join([REQUEST] * 6))
    with site.under_load(three, rate=50) as requests:
        assert holder.run("grep -c :8080 /etc/haproxy/haproxy.cfg") == "3\n"
        holder.fails(f"curl --fail --silent http://{holder.address}:8080/")
    assert [each for each in requests if each.outcome != "200"] == []
    assert site.balancers()[0] is holder

    remove = f"{IMAGE_PYTHON} -c 'import os; os.remove(\"/disk-is-full\")'"
    holder.run(f"docker exec $(docker ps --quiet) {remove}")
    three.until("[ $(serfctl services -healthy web | wc -l) = 3 ]")
    holder.run(f"{FOR_SERFD} umount /etc/haproxy")
    site.wait_until_well()


@contextmanager
def after_a_closed_port(site: Site) -> Iterator[None]:
    """The holder's firewall shuts clients out, while all its own checks pass."""
    (holder, standby), three = site.balancers(), site.hosts[2]
    words = "job 'site-answers' has failed"
    assert words not in three.run("serfctl status -all")
    holder.run(f"nft '{CLOSE_PORT}'")
    three.fails(REQUEST)
    until("the site's alert fires", lambda: words in " ".join(site.alert_summaries()), limit=240)
    assert f"{words}: exit status 28" in " ".join(site.alert_summaries())
    assert site.paging_subjects() == ["site-answers"]
    three.fails(REQUEST)
    assert len(three.run("serfctl services -healthy web").splitlines()) == 3

    three.run(f"serfctl owner -move {ADDRESS} -to {standby.name}")
    three.until(REQUEST)
    holder.run("nft delete table inet mistake")
    yield
    shown = partial(three.run, "serfctl status -all || true")  # it fails while the job is down
    until("the problem ends", lambda: words not in shown(), limit=120)


def check_database_outage(site: Site) -> None:
    """The database goes away during `stable_for`, so that the deploy and its rollback both fail."""
    three = site.hosts[2]
    with ThreadPoolExecutor(1) as background:
        deploy = background.submit(site.deploy, "fragile-too", works=False)
        site.wait_until_running("fragile-too")
        site.settle()
        three.run("systemctl stop database")
        assert "has turned critical" in deploy.result()
    three.until("serfctl status -all | grep 'it is repeated until it succeeds'")
    three.fails("serfctl status -all -strict")
    three.fails(REQUEST)

    three.run(START_DATABASE)  # and nobody types a further command
    site.wait_for_version("fragile")
    site.wait_until_well()
    three.run(REQUEST)


def check_crash_loop(site: Site) -> None:
    """All containers of the version `fragile` crash at each start."""
    one = site.hosts[0]
    until("no alert fires", lambda: site.alerts() == [], limit=120)

    for host in site.hosts:
        host.run("touch /srv/broken; docker cp /srv/broken $(docker ps --quiet):/broken")
        host.run("kill -KILL $(docker inspect --format '{{.State.Pid}}' $(docker ps --quiet))")
    down = [("SerfInstanceCritical", name) for name in ("one", "three", "two")]
    down.append(("SerfServiceDown", ""))
    until("Alertmanager knows of the outage", lambda: site.alerts() == down)
    for host in site.hosts:
        host.run("systemctl restart serfd")
        host.until("serfctl status -all | grep -q 'web has no healthy instance'")
    for host in site.hosts:
        shown = host.fails("serfctl status -all -strict")
        assert "web has no healthy instance" in shown
        assert "status 3" in shown
    assert site.alerts() == down

    site.deploy("good")
    site.settle()
    one.until("serfctl status -all -strict")
    until("the alerts have ended", lambda: site.alerts() == [], limit=120)
