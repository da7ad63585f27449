"""docs/guides/second-week.md, on the site as test_whole_site.py leaves it: `make test-site`."""

import re
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from tests.end_to_end.processes import until, until_is
from tests.systemd.machines import Machine
from tests.systemd.second_week import BLOG_STATUS, SecondWeek
from tests.systemd.whole_site import ADDRESS, DEPLOY_LIMIT, Site

RUN = "serfctl run -secret-file ~/.serfd-secret"
PUSH = "~/shop/push"
CLOSE_HTTPS = f"""table inet mistake {{
    chain input {{ type filter hook input priority 0; ip daddr {ADDRESS} tcp dport 443 drop; }}
}}"""
REFUSE_ACME = """table inet outage {
    chain input { type filter hook input priority 0; tcp dport 14000 reject with tcp reset; }
}"""


@pytest.mark.interop("debootstrap", "ip", "systemd-nspawn")
def test_the_site_grows_as_the_page_says_and_tells_of_what_fails(site: Site) -> None:
    week = SecondWeek(site)
    if "alerts.toml" not in site.hosts[0].run("ls /etc/serfd"):
        site.subscribe_to_problems()
    week.prepare()
    check_files(week)
    with site.under_load(site.hosts[2], rate=20) as requests:
        check_application(week)
        check_releases(week)
        check_https(week)
        check_second_application(week)
        with closed_https_port(week), renewal_failing(week):  # each takes a minute to show
            check_fourth_host(week)
    assert [each for each in requests if each.outcome != "200"] == []
    site.hosts[0].until("serfctl status -all -strict")
    check_failures(week)
    assert not any(week.sections.values()), "the page has steps that no check follows"


def check_files(week: SecondWeek) -> None:
    one, two, _ = week.site.hosts
    week.follow("Change a file on all hosts")

    one.write("~/shop/typo.toml", "log_levle = 'debug'\n")
    assert "log_levle" in one.fails(PUSH)
    one.run("rm ~/shop/typo.toml")
    for host in week.site.hosts:
        host.run("test ! -e /etc/serfd/typo.toml")

    one.run("sed -i s/eth0/eht0/ ~/shop/balancer.toml")
    assert f"unfit-{ADDRESS}" in one.fails(PUSH, limit=DEPLOY_LIMIT)
    two.run(f"grep eth0 /etc/serfd/balancer.toml; curl -fsS --max-time 5 http://{ADDRESS}/")
    one.run("sed -i s/eht0/eth0/ ~/shop/balancer.toml")  # the next push repairs the first host

    two.run("systemctl stop ssh")
    one.write("~/shop/place.toml", 'tags = { place = "cellar" }\n')
    assert "different files" in one.fails(PUSH, limit=DEPLOY_LIMIT)
    assert names(one, "members -tag place=cellar") == ["one", "three"]
    assert "job 'same-files' has failed" in one.run("serfctl status -all || true")
    two.run("systemctl start ssh")


def check_application(week: SecondWeek) -> None:
    one, two, _ = week.site.hosts
    for heading in ("A private registry", "A secret", "Replicas", "A worker", "Deploy the changes"):
        week.follow(heading)
    assert names(one, "members -tag place=cellar") == ["one", "three", "two"]
    one.until("! serfctl status -all | grep same-files")
    for host in week.site.hosts:
        assert images(host) == ["shop:1.29"] * 3
        assert "DATABASE_URL=postgres://shop:" in host.run("docker inspect shop_web_2")
        for file in ("shop.env", "docker/config.json"):
            assert "denied" in host.fails(f"runuser -u nobody cat /etc/serfd/shop/{file}")
    assert len(names(two, "services -healthy worker")) == 3
    until_is("the shop's servers", lambda: servers_up(two, "web"), 6)


def check_releases(week: SecondWeek) -> None:
    one, _, _, ci = week.machines
    assert week.follow("Migrate the database").count("db.example.org/shop to 1.30") == 1

    week.follow("Deploy from CI", steps=1)
    ci.write("~/ci-key", one.run("cat ~/ci-key; rm ~/ci-key"))
    ci.run("chmod 600 ~/ci-key")
    release = f"ssh -i ~/ci-key root@{one.address}"
    assert "to bad-schema" in ci.fails(f"{release} bad-schema")
    assert "version" in ci.fails(f"{release} cat .serfd-secret")
    assert "bad-schema" not in one.run("serfctl deploys")
    week.follow("Deploy from CI")
    assert [images(host) for host in week.site.hosts] == [["shop:1.30"] * 3] * 3

    assert "ci on one" in week.follow("Roll back")
    assert [images(host) for host in week.site.hosts] == [["shop:1.29"] * 3] * 3


def check_https(week: SecondWeek) -> None:
    one, two, three = week.site.hosts
    week.follow("HTTPS")
    assert [status(three, "shop", balancer) for balancer in (one, two)] == ["200", "200"]
    week.follow("Monitor HTTPS")


@contextmanager
def closed_https_port(week: SecondWeek) -> Iterator[None]:
    """The balancers' firewalls close port 443 of the site's address, while port 80 answers."""
    *balancers, three = week.site.hosts

    def timed_out() -> set[str]:
        shown = three.run("serfctl status -all || true")
        return set(re.findall(r"job '(\S+)' has failed: exit status 28", shown))

    assert timed_out() == set()
    for balancer in balancers:
        balancer.run(f"nft '{CLOSE_HTTPS}'")
    yield
    until_is("the jobs that time out", timed_out, {"site-answers", "heartbeat"}, 120)
    for balancer in balancers:
        balancer.run("nft delete table inet mistake")


@contextmanager
def renewal_failing(week: SecondWeek) -> Iterator[None]:
    """One balancer's certificate expires soon, and meanwhile the ACME server refuses clients."""
    one, two, three = week.site.hosts
    first = [certificate(three, balancer) for balancer in (one, two)]
    two.run(
        "cd /etc/haproxy/certs; openssl req -x509 -newkey rsa:2048 -nodes -days 19 -keyout - "
        "-subj /CN=shop.example.org > shop.example.org.pem; systemctl reload haproxy"
    )
    until("the expiring certificate is served", lambda: certificate(three, two) != first[1])
    expiring = certificate(three, two)
    three.run(f"nft '{REFUSE_ACME}'")
    assert "connection refused" in one.fails(f"{RUN} certificates")
    yield
    wait_for_problem(week, "job .certificates. has failed")
    assert certificate(three, two) == expiring

    three.run("nft delete table inet outage")
    one.run(f"{RUN} certificates")
    assert certificate(three, one) == first[0]
    assert certificate(three, two) not in (first[1], expiring)
    assert status(three, "shop", two) == "200"
    one.until("! serfctl status -all | grep certificates")


def check_second_application(week: SecondWeek) -> None:
    one, two, three = week.site.hosts
    week.follow("A second application")
    for balancer in (one, two):
        assert status(three, "blog", balancer) == BLOG_STATUS
        assert status(three, "shop", balancer) == "200"


def check_fourth_host(week: SecondWeek) -> None:
    one, two, _, four = week.machines
    week.follow("A fourth host")
    for balancer in (one, two):
        for backend, count in (("web", 8), ("blog", 4)):
            until_is(backend, lambda: servers_up(balancer, backend), count, DEPLOY_LIMIT)  # noqa: B023
    assert images(four) == ["blog:2.0", *["shop:1.29"] * 3]
    one.run(f"{RUN} same-files")


def check_failures(week: SecondWeek) -> None:
    """The failures that the page names and that are not repaired here."""
    one, two, three = week.site.hosts
    assert "manifest unknown" in one.fails(f"{RUN} deploy-blog version=9.9", limit=DEPLOY_LIMIT)
    until_is("the blog's servers", lambda: servers_up(two, "blog"), 4, DEPLOY_LIMIT)

    for host in week.machines:
        crash(host, "blog_web_1")
    crash(two, "shop_worker_1")
    crash(two, "shop_web_2")
    for words in ("blog has no healthy instance", "shop_worker_1", "shop_web_2"):
        wait_for_problem(week, words)
    until_is("the blog's status", lambda: status(three, "blog", one), "503")
    until_is("the shop's servers", lambda: servers_up(one, "web"), 7)

    one.run("echo '    misspelt' >> ~/shop/haproxy.cfg.j2")
    assert "blog has no healthy instance" in one.fails(PUSH, limit=DEPLOY_LIMIT)
    three.until("serfctl status -all | grep misspelt")
    assert status(three, "shop", one) == "200"


def crash(host: Machine, container: str) -> None:
    host.run(f"docker update --restart no {container}")
    host.run(f"kill -KILL $(docker inspect --format '{{{{.State.Pid}}}}' {container})")


def wait_for_problem(week: SecondWeek, words: str) -> None:
    """Wait until both `serfctl status -all` and an alert in Alertmanager have these words."""
    three = week.site.hosts[2]
    three.until(f"serfctl status -all | grep '{words}'")
    three.until(f"curl -fsS http://127.0.0.1:9093/api/v2/alerts | grep '{words}'")


def names(host: Machine, command: str) -> list[str]:
    """Return the first column of what a command of serfctl prints."""
    return sorted(line.split()[0] for line in host.run(f"serfctl {command}").splitlines())


def images(host: Machine) -> list[str]:
    """Return the image of each running container, if it is from the registry without that name."""
    found = host.run("docker ps --format '{{.Image}}'").split()
    return sorted(image.partition("registry.example.org/")[2] for image in found)


def servers_up(balancer: Machine, backend: str) -> int:
    """Return the number of servers to which the running HAProxy sends a backend's requests.

    After a reload, a server counts only when HAProxy's first check has passed.
    """
    rows = balancer.run(
        "echo show stat | curl -sS --unix-socket /run/haproxy/admin.sock telnet://haproxy"
    ).splitlines()
    return sum(
        row.startswith(f"{backend},") and ",UP," in row for row in rows if "BACKEND" not in row
    )


def status(client: Machine, application: str, balancer: Machine) -> str:
    """Return the status of a request by HTTPS, whose certificate the client verifies."""
    name = f"{application}.example.org"
    options = f"--resolve {name}:443:{balancer.address} -o /dev/null -w '%{{http_code}}'"
    return client.run(f"curl -sS {options} https://{name}/")


def certificate(client: Machine, balancer: Machine) -> str:
    """Return the serial number of the certificate that a balancer serves for the shop."""
    return client.run(
        f"openssl s_client -connect {balancer.address}:443 -servername shop.example.org "
        "2>/dev/null | openssl x509 -noout -serial"
    )
