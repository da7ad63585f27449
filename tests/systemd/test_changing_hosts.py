"""docs/operate/hosts.md on machines with systemd: autoscaling, and a balancer's replacement."""

import pytest

from tests.systemd.guides import Hosts, follow, hosts
from tests.systemd.machines import PROGRAMS
from tests.systemd.units import documented, quoted

__all__ = ["hosts"]
pytestmark = pytest.mark.interop(
    *PROGRAMS, "curl", "dig", "haproxy", "nginx", "prometheus-alertmanager"
)

PAGE = "operate/hosts.md"
WATCHED = """
return_timeout = "20s"
[plugins.alerts]
plugin = "webhook"
url = "http://10.9.0.1:9000/"
events = ["problems"]
once = true
"""
RECEIVER = """
from http.server import BaseHTTPRequestHandler, HTTPServer

class Receiver(BaseHTTPRequestHandler):
    def do_POST(self):
        with open("/srv/posts", "ab") as posts:
            posts.write(self.rfile.read(int(self.headers["Content-Length"])) + b"\\n")
        self.send_response(204)
        self.end_headers()

HTTPServer(("10.9.0.1", 9000), Receiver).serve_forever()
"""


def test_a_host_of_an_autoscaling_group_returns_from_a_reboot_and_goes_without_an_alert(
    hosts: Hosts,
) -> None:
    one, two, three = hosts.values()
    one.write("/srv/receiver.py", RECEIVER)
    one.run(": > /srv/posts; systemd-run --collect --unit receiver python3 /srv/receiver.py")
    for host in hosts.values():
        host.write("/etc/serfd/alerts.toml", WATCHED)
        host.write("/etc/serfd/web.toml", "[services.web]\nport = 8080\n")
        host.run("systemctl reload serfd; systemctl enable --now serfd-drain")
    three.write("/etc/systemd/system/serfd-retire.service", documented(PAGE, "ini", "[Unit]"))
    three.run(documented(PAGE, "sh", "--now serfd-retire"))
    three.reboot()
    three.until("serfctl services -healthy web | grep host3")
    one.until("serfctl services -healthy web | grep host3")

    three.shut_down()
    try:
        one.run("serfctl members -status left | grep host3")
        # host2 is overdue later than host3 could be, so its alert ends the wait for one of host3.
        two.run("serfctl maint -enable -until-restart")
        one.run("until grep host2 /srv/posts; do sleep 1; done", limit=120)
        assert "host3" not in one.run("cat /srv/posts; serfctl status -all || true")
    finally:
        one.run("systemctl stop receiver")
        three.power_on()
        three.run("systemctl disable serfd-retire")
    assert "is drained" in three.run("journalctl --boot -1 --unit serfd-retire")

    # It has started again with its disk, and a lifecycle hook removes it.
    one.until("serfctl members -status alive | grep host3 | grep health=maint")
    three.run("serfctl maint -disable")
    one.until("serfctl services -healthy web | grep host3")
    three.run("systemctl stop serfd-retire")
    one.until("serfctl members -status left | grep host3")


def test_a_host_from_the_image_serves_in_another_subnet(hosts: Hosts) -> None:
    one, _, builder = hosts.values()
    builder.write("/etc/serfd/web.toml", "[services.web]\nport = 8080\n")
    builder.write("/etc/systemd/system/serfd-retire.service", documented(PAGE, "ini", "[Unit]"))
    builder.run(documented(PAGE, "sh", "--now serfd-retire") + "systemctl disable serfd-retire")
    bind = quoted(PAGE, "bind = ").replace("10.0.", "10.9.")
    builder.run(f"sed -i 's|^bind = .*|{bind}|' /etc/serfd/site.toml")
    builder.run(documented(PAGE, "sh", "stop serfd-retire"))
    one.until("serfctl members -status left | grep host3")

    # With another name and address, the builder stands for a host that has a copy of its disk.
    builder.write("/etc/serfd/name.toml", 'node_name = "host4"\n')
    readdress = "ip -4 address flush dev eth0; ip address add {} dev eth0"
    one.run("ip route add 10.9.1.0/24 dev eth0")
    try:
        builder.run(readdress.format("10.9.1.4/16") + "; systemctl start serfd")
        one.until("serfctl services -healthy web | grep 10.9.1.4:8080")
    finally:
        builder.run(readdress.format(f"{builder.address}/24"))
        one.run("ip route delete 10.9.1.0/24")


def test_a_balancer_is_replaced_by_a_host_with_another_name(hosts: Hosts) -> None:
    old, other, witness = hosts.values()
    follow("guides/failover.md", hosts, end="## Try a failure")
    for balancer in old, other:
        balancer.run(
            "printf 'frontend f\\n bind :80\\n http-request return status 200\\n'"
            " >> /etc/haproxy/haproxy.cfg; systemctl reload haproxy"
        )
    witness.until("curl --fail http://10.9.0.100/")

    old.run(documented(PAGE, "sh", "-reason retired"))
    old.run(documented(PAGE, "sh", "serfctl leave").replace("systemctl disable serfd", ""))
    other.run("ip address | grep 10.9.0.100")
    witness.run("curl --fail http://10.9.0.100/")
    other.until("serfctl status | grep 'if one more voter fails'")

    # The same machine, without its state, stands for the new host.
    new = old
    new.run("systemctl stop serfd; rm -r /var/lib/serfd")
    new.write("/etc/serfd/name.toml", 'node_name = "host4"\n')
    new.write("/etc/serfd/failover.toml", other.run("cat /etc/serfd/failover.toml"))
    new.run("serfctl permissions -install; systemctl restart serfd")
    for balancer in other, new:
        balancer.run("sed -i s/host1/host4/ /etc/serfd/failover.toml; systemctl reload serfd")
    witness.until("serfctl owner | grep 'host2, host3 (witness), host4'")
    witness.run(documented(PAGE, "sh", "-move").replace("10.0.0.", "10.9.0."))
    new.run("ip address | grep 10.9.0.100")
    witness.until("serfctl status -all | grep 'no problems'")
