"""The guides, followed word for word on three machines with systemd."""

import pytest

from serfd import __version__
from tests.end_to_end.pages import COMMAND
from tests.systemd.guides import OFFLINE, Hosts, follow, hosts, share_the_job_secret
from tests.systemd.machines import BOOT_LIMIT, PROGRAMS
from tests.systemd.units import documented

__all__ = ["hosts"]

pytestmark = pytest.mark.interop(
    *PROGRAMS, "curl", "dig", "haproxy", "nginx", "prometheus-alertmanager"
)


def test_balancing_a_service_deploying_it_and_running_other_jobs(hosts: Hosts) -> None:
    share_the_job_secret(hosts)
    # This comes first, because it must work without a balancer. system/test_pages.py has the rest.
    follow("guides/deploys.md", hosts, end="## Rolling deploys")
    follow("guides/load-balancer.md", hosts, end="## A file that nginx includes")
    follow("guides/jobs.md", hosts)
    ((deploy, _),) = COMMAND.findall(documented("guides/deploys.md", "console", "serfctl run"))
    assert "finished the job: 2" in hosts["host1"].run(deploy)


def test_only_root_and_named_users_control_a_member(hosts: Hosts) -> None:
    host, nobody = hosts["host1"], "setpriv --reuid 65534 --regid 65534 --clear-groups"
    assert "Use sudo" in host.run(f"! {nobody} serfctl keys -list 2>&1")
    host.write(
        "/etc/serfd/rights.toml",
        'rpc_users.nobody = "read"\nevent_handlers = ["user:mark=serfctl tags -set marked=yes"]\n',
    )
    host.run("serfctl reload && serfctl event mark")
    host.until(f"{nobody} serfctl members | grep marked=yes")
    assert "lacks the right 'admin'" in host.run(f"! {nobody} serfctl leave 2>&1")


def test_balancing_with_nginx(hosts: Hosts) -> None:
    web = documented("guides/load-balancer.md", "toml", "[services.web]")
    for name in ("host2", "host3"):
        hosts[name].write("/etc/serfd/web.toml", web)
        hosts[name].run("systemctl reload serfd")
    follow("plugins/template.md", hosts, start="## nginx")
    balancer = hosts["host1"]
    balancer.until("curl --silent --fail http://10.9.0.1/health")

    # A balancer that has an instance itself drops that instance while its host shuts down.
    balancer.write("/etc/serfd/web.toml", web)
    balancer.run("systemctl reload serfd; systemctl enable --now serfd-drain")
    balancer.until("serfctl services -healthy web | grep host1")
    balancer.run("serfctl maint -disable -wait")  # nginx has loaded the file
    balancer.reboot()
    log = balancer.run("journalctl --boot -1 --output cat").rpartition("Stopping serfd-drain")[2]
    assert "confirmed by host1" in log, log

    balancer.run("echo 'nonsense;' >> /etc/serfd/nginx.conf.j2")
    balancer.until("serfctl status | xargs -d '\\n' | tr -s ' ' | grep 'unknown directive'")
    balancer.fails("grep nonsense /etc/nginx/nginx.conf")


def test_upgrading_with_pip_and_going_back(hosts: Hosts) -> None:
    host = hosts["host3"]
    in_place = documented("upgrading.md", "sh", "/opt/serfd/bin/pip")
    for source, version in (("next", "999.0"), ("this", __version__)):
        host.run(f"{OFFLINE}cd /srv/{source}\n{in_place}", limit=BOOT_LIMIT)
        assert f"serfd {version} running!" in host.log()
        host.until("serfctl status -all | grep '3 of 3 members answered'")
        host.run(documented("upgrading.md", "sh", "status"))


def test_finding_services_by_dns(hosts: Hosts) -> None:
    follow("guides/dns.md", hosts)


def test_failing_over(hosts: Hosts) -> None:
    follow("guides/failover.md", hosts)
    hosts["host2"].until("! systemctl is-active worker")


def test_getting_alerts(hosts: Hosts) -> None:
    # Without a default route, Alertmanager finds no address for a cluster of its own.
    hosts["host1"].write("/etc/default/prometheus-alertmanager", "ARGS=--cluster.listen-address=\n")
    hosts["host1"].run("systemctl start prometheus-alertmanager")
    follow("guides/alerts.md", hosts, end="dead man's switch")  # that needs an outside monitor
    follow("guides/alerts.md", hosts, start="## Send a trial alert", end="Then end the trial")
    query = "amtool --alertmanager.url http://10.9.0.1:9093 alert query service=trial"
    hosts["host1"].until(f"{query} | grep SerfServiceDown")
    follow("guides/alerts.md", hosts, start="Then end the trial", end="## From an alert")
    hosts["host1"].until("serfctl status -all -strict")


def test_publishing_a_plugin(hosts: Hosts) -> None:
    follow("guides/publishing-plugins.md", hosts)
