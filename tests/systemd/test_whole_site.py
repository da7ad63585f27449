"""docs/guides/whole-site.md, with the Debian package and Docker. `make test-site` runs it."""

import re

import pytest

from tests.system.processes import until
from tests.systemd.machines import SOURCE
from tests.systemd.whole_site import PAGE, Site


def test_the_reader_edits_as_few_lines_as_the_page_says_and_writes_no_rule() -> None:
    files = "".join(path.read_text() for path in (SOURCE / "conf/examples/site").iterdir())
    assert (files.count("# EDIT"), "the eight lines" in PAGE) == (8, True)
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
        assert "missing_library" in site.deploy("crashes", works=False)
        site.wait_for_version("1.28")
        site.deploy("good")
        assert site.versions() == ["good"] * 3
        site.balancers()[0].reboot()
        site.settle()
    assert [each for each in requests if each.outcome != "200"] == []
    assert "good" in two.run("serfctl deploys")
    assert "<title>" in two.run("curl -fsSL http://127.0.0.1:7380/")
    check_late_death(site)
    check_power_cut(site)
    check_crash_loop(site)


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


def check_crash_loop(site: Site) -> None:
    """All containers crash at each start, as when the application has lost its database."""
    one = site.hosts[0]
    site.subscribe_to_problems()
    site.deploy("fragile")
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
