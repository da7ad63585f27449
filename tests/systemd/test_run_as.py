"""`run_as` through systemd's socket, with the examples of docs/operate/permissions.md."""

from collections.abc import Iterator

import pytest

from tests.systemd.guides import KEY
from tests.systemd.machines import PROGRAMS, Machine
from tests.systemd.units import documented

pytestmark = pytest.mark.interop(*PROGRAMS, "nft", "nginx")

PAGE = "operate/permissions.md"
CLUSTER = f"""
encrypt_key = "{KEY}"
drop_in_dir = "/etc/serfd/plugins.d"
retry_join = ["10.9.0.1"]
retry_interval = "1s"
leave_on_terminate = true
"""
AS_ROOT = 'plugin = "script"\nrun_as = "root"\n'
EVERYDAY = f"""
[plugins.firewall]
{AS_ROOT}handlers = ["user:allow=nft add element inet site peers {{ $(tr -cd 0-9.) }}"]

[plugins.mail]
plugin = "script"
run_as = "nobody"
handlers = ["user:mail=sendmail root"]

[plugins.runner.jobs.certificate]
run_as = "root"
command = ["sh", "-c", "echo $0 >/etc/ssl/site.pem && systemctl reload nginx", "{{serial}}"]
arguments = {{ serial = "[0-9]+" }}
"""
CERTIFICATE = """
from serfd.hooks import on_event

@on_event("certificate")
async def renew(agent, event):
    await agent.run_job("certificate", {"serial": event.text}, check=True)
"""
HOLD = "id -un >>/srv/runs; while [ -e /srv/hold ]; do echo busy; sleep 0.2; done; exit 5"
ACROSS_HOSTS = f"""
[plugins.ticket]
{AS_ROOT}once = true
handlers = ["user:ticket=id -un >>/srv/runs"]

[plugins.goodbye]
{AS_ROOT}handlers = ["member-leave=cut -f1 >>/srv/left"]

[plugins.runner.jobs.rollout]
run_as = "root"
command = ["sh", "-c", "echo $0 >/etc/site.rev; date +%s.%N; sleep 0.5; date +%s.%N", "{{rev}}"]
arguments = {{ rev = "[0-9]+" }}
at_once = 1
unsigned = true
"""
TIDY = """
systemctl stop serfd nginx postgresql exim4
rm -f /etc/serfd/nginx.toml /etc/serfd/backup.toml /etc/serfd/more.toml /etc/serfd/plugins.d/*.py
rm -f /srv/runs /srv/left
"""


@pytest.fixture
def machines(one: Machine, two: Machine, three: Machine) -> Iterator[list[Machine]]:
    for machine in one, two, three:
        machine.configure(CLUSTER)
        machine.run("mkdir -p /etc/serfd/plugins.d; test ! -e /etc/polkit-1/rules.d/60-serfd-*")
    yield [one, two, three]
    for machine in one, two, three:
        machine.run(TIDY)


def test_everyday_handlers_need_only_the_setting_and_a_reload(machines: list[Machine]) -> None:
    one = machines[0]
    one.run("systemctl start serfd nginx postgresql exim4")
    one.run("nft 'add table inet site; add set inet site peers { type ipv4_addr; }'")
    one.write("/etc/serfd/more.toml", 'event_handlers = ["user:plain=nft list ruleset"]')
    assert "set run_as" in one.fails("serfctl reload; serfctl event -wait plain")
    assert "With run_as" in one.run("serfctl permissions")

    one.write("/etc/serfd/nginx.toml", documented(PAGE, "toml", "[plugins.nginx]"))
    one.write("/etc/serfd/backup.toml", documented(PAGE, "toml", "pg_dump"))
    one.write("/etc/serfd/plugins.d/backup.py", documented(PAGE, "python", "run_job"))
    one.write("/etc/serfd/plugins.d/certificate.py", CERTIFICATE)
    one.write("/etc/serfd/more.toml", EVERYDAY)
    assert "needs no further permissions" in one.run("serfctl permissions")
    one.run(documented(PAGE, "sh", "-wait reload") + documented(PAGE, "sh", "-wait backup"))
    one.run("grep 'database dump complete' ~postgres/postgres.sql")
    one.run("serfctl event -wait allow 10.9.0.7; nft list ruleset | grep 10.9.0.7")
    one.run("serfctl event -wait certificate 42; grep -x 42 /etc/ssl/site.pem")
    one.run("serfctl event -wait mail alarm")
    one.until("grep -x alarm /var/mail/mail")
    one.until(
        "journalctl -t serfd-run-as | grep \"job 'dump' as postgres: ended with exit status 0\""
    )

    one.run("chown serfd /etc/serfd/more.toml")
    check = "serfd --config-dir /etc/serfd --check"
    for command in check, "serfctl reload", f"systemctl stop serfd serfd-run-as.socket; {check}":
        assert "more.toml belongs to the user serfd" in " ".join(one.fails(command).split())


def test_a_root_script_keeps_its_status_through_a_restart_and_a_kill(
    machines: list[Machine],
) -> None:
    one = machines[0]
    one.write("/etc/serfd/more.toml", f'[plugins.long]\n{AS_ROOT}handlers = ["user:long={HOLD}"]')
    one.run("touch /srv/hold; systemctl start serfd; serfctl event long")
    one.until("test -s /srv/runs")
    one.run("systemctl restart serfd; systemctl kill --kill-whom=main --signal=KILL serfd")
    one.run("systemctl restart serfd; rm /srv/hold")
    assert "exit status 5" in one.fails("serfctl outcome long")
    assert one.run("cat /srv/runs") == "root\n"


def test_once_a_rolling_job_and_a_poweroff(machines: list[Machine]) -> None:
    one, _, three = machines
    for machine in machines:
        machine.write("/etc/serfd/more.toml", ACROSS_HOSTS)
        machine.run("touch /srv/runs; systemctl start serfd")
    for machine in machines:
        machine.until("[ $(serfctl members -status alive | wc -l) = 3 ]")
    one.run("serfctl event -wait ticket")
    assert "".join(machine.run("cat /srv/runs") for machine in machines) == "root\n"

    output = one.run("serfctl run rollout rev=7").splitlines()
    times = [float(line) for line in output if line.startswith("    ")]
    assert len(times) == 6
    assert times == sorted(times)
    assert [machine.run("cat /etc/site.rev") for machine in machines] == ["7\n"] * 3

    three.shut_down()
    three.power_on()
    assert three.run("cat /srv/left") == "three\n"
