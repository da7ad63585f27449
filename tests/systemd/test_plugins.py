"""Plugins and scripts under the hardened unit, set up as their pages in docs/ say."""

import re

import pytest

from tests.systemd.machines import PROGRAMS, Machine
from tests.systemd.units import add_units, documented

pytestmark = pytest.mark.interop(*PROGRAMS, "dig", "haproxy")

BACKUP = {
    "backup.service": "[Service]\nType=oneshot\nExecStart=true\n",
    "backup.timer": "[Timer]\nOnCalendar=daily\n",
}
STORAGE = '[storage]\ndriver = "vfs"\nrunroot = "/run/containers"\ngraphroot = "/run/images"\n'
NOTEBOOK = """\
from serfd.hooks import hookimpl

@hookimpl
def user_event(event, agent):
    (agent.state_dir / "last").write_text(event.name)
"""


def test_a_unit_runs_on_its_owner_and_moves_when_serfd_stops_there(
    one: Machine, two: Machine
) -> None:
    settings = documented("plugins/owner.md", "toml", "backup.timer") + 'settle = "1s"\n'
    for machine, join in ((one, ""), (two, 'start_join = ["10.9.0.1"]\n')):
        add_units(machine, BACKUP)
        machine.configure(f'{join}tags = {{ role = "db" }}\n{settings}')
        machine.run("systemctl start serfd")
    one.until("serfctl query _owner | grep backup=held; ! serfctl query _owner | grep ing")
    active = [machine.run("systemctl is-active backup.timer || true") for machine in (one, two)]
    assert sorted(active) == ["active\n", "inactive\n"]
    owner, other = (one, two) if active[0] == "active\n" else (two, one)

    owner.run("systemctl stop serfd")
    owner.fails("systemctl is-active backup.timer")
    other.until("systemctl is-active backup.timer")


def test_a_unit_is_released_before_a_reboot_and_taken_afterwards(one: Machine) -> None:
    add_units(one, BACKUP)
    one.configure('[plugins.owner.things.backup]\nunit = "backup.timer"\nsettle = "0s"')
    one.run("systemctl start serfd")
    one.until("systemctl is-active backup.timer")
    one.reboot()
    one.until("systemctl is-active backup.timer")
    before = one.run("journalctl --boot -1 --unit serfd --output cat")
    assert "plugins.owner: backup: released" in before
    assert "cannot be released" not in before


def test_a_job_starts_a_unit(one: Machine) -> None:
    one.write(
        "/etc/systemd/system/deploy@.service",
        "[Service]\nType=oneshot\nExecStart=sh -c 'test %i != 6.6.6 && echo %i > /srv/deployed'\n",
    )
    secret = '[plugins.runner]\nsecret = "correct horse battery staple"\n'
    one.configure(secret + documented("plugins/runner.md", "toml", "deploy@"))
    one.run("systemctl start serfd")
    run = "SERFD_RUNNER_SECRET='correct horse battery staple' serfctl run deploy version="
    assert "one: exit status 0" in one.run(f"{run}1.2")
    assert one.run("cat /srv/deployed") == "1.2\n"
    assert "Job for deploy@6.6.6.service failed" in one.fails(f"{run}6.6.6")


def test_health_follows_a_unit(one: Machine) -> None:
    add_units(one, {"web.service": "[Service]\nExecStart=sleep infinity\n"})
    one.configure(
        '[plugins.health]\ninterval = "1s"\nhold = "0s"\nchecks.web.systemd = "web.service"'
    )
    one.run("systemctl start web serfd")
    one.until("serfctl members -tag health=passing | grep one")
    one.run("systemctl kill --signal=KILL web")
    one.until("serfctl members -tag health=critical | grep one")
    assert '"web": "critical: failed"' in one.run("serfctl query _health")
    one.run("systemctl start web")
    one.until("serfctl members -tag health=passing | grep one")


def test_haproxy_follows_the_members(one: Machine, two: Machine) -> None:
    page = "plugins/template.md"
    one.run(
        "cp /opt/serfd/lib/python3*/site-packages/serfd/packaged/templates/*.j2 /etc/serfd;"
        "systemctl start haproxy"
    )
    one.configure(documented(page, "toml", "[plugins.template]"))
    one.run("systemctl start serfd")
    two.configure('start_join = ["10.9.0.1"]\ntags = { role = "web", port = "80" }')
    two.run("systemctl start serfd")
    one.until("grep -w 10.9.0.2:80 /etc/haproxy/haproxy.cfg")
    since_its_start = "_SYSTEMD_INVOCATION_ID=$(systemctl show -P InvocationID haproxy)"
    one.until(f"journalctl {since_its_start} | grep 'Reloading HAProxy'")


def test_the_hosts_file_lists_the_members(one: Machine) -> None:
    one.run("echo 127.0.0.1 localhost > /etc/hosts")
    one.configure("[plugins.hosts]")
    one.run("systemctl start serfd")
    one.until("grep '^10.9.0.1 one$' /etc/hosts")


@pytest.mark.interop(*PROGRAMS, "podman", "curl")
def test_the_socket_of_a_container_engine_opens_only_with_its_permission(one: Machine) -> None:
    def comparisons_begin() -> None:
        one.run("systemctl restart podman.socket serfd")
        one.until("systemctl is-active podman.service")
        one.until("curl -s 127.0.0.1:7380/v1/metrics | grep plugins.containers.comparisons")

    settings = '[plugins.containers]\nsocket = "/run/podman/podman.sock"\n[plugins.http]'
    one.write("/etc/containers/storage.conf", STORAGE)
    one.configure("")
    one.write("/etc/serfd/serfd.toml", settings)
    one.run("systemctl start podman.socket serfd")
    one.until("serfctl status | grep 'engine .* Permission denied'")
    assert "serfctl permissions" in one.run("serfctl status || true")

    one.configure(settings)
    comparisons_begin()

    # A socket like Docker's, which belongs to root and the group docker.
    one.run("systemctl stop serfd podman.service podman.socket; groupadd --force docker")
    as_docker = "[Socket]\nListenStream=\nListenStream=/run/engine.sock\nSocketGroup=docker\n"
    one.write("/etc/systemd/system/podman.socket.d/override.conf", as_docker)
    one.configure("")
    one.run("systemctl start podman.socket")
    one.configure(settings.replace("podman/podman", "engine"))
    comparisons_begin()
    one.run("systemctl stop serfd podman.socket podman.service")


def test_an_address_belongs_to_the_machine_while_serfd_runs(one: Machine) -> None:
    page = "plugins/vip.md"
    settings = documented(page, "toml", "prefer =")
    one.configure(f'tags = {{ role = "balancer" }}\n{settings}settle = "0s"')
    one.run("systemctl start serfd")
    one.until("ip address show dev eth0 | grep 10.0.0.100/")
    one.run("systemctl stop serfd")
    one.fails("ip address show dev eth0 | grep 10.0.0.100/")


def test_the_name_server_can_have_port_53(one: Machine) -> None:
    one.configure('[plugins.dns]\nlisten = "127.0.0.1:53"')
    one.run("systemctl start serfd")
    assert one.run("dig +short @127.0.0.1 one.node.serf.internal") == "10.9.0.1\n"


def test_members_of_a_group_may_use_the_socket(one: Machine) -> None:
    one.run("groupadd operators; useradd alice; usermod -aG operators alice")
    one.configure(documented("reference/rpc.md", "toml", "rpc_socket_group"))
    one.run("systemctl start serfd")
    members = (
        "SERF_RPC_ADDR=unix:/run/serfd/rpc.sock setpriv --reuid {} --init-groups serfctl members"
    )
    assert "10.9.0.1" in one.run(members.format("alice"))
    assert "permission denied" in one.fails(members.format("nobody"))


def test_scripts_and_plugins_can_write_only_serfds_own_files(one: Machine) -> None:
    one.write("/etc/serfd/plugins.d/notebook.py", NOTEBOOK)
    one.run("install -d -m 777 /srv/shared")
    script = 'touch /srv/shared/x; echo \\"$SERF_USER_EVENT in $PWD\\" > event'
    one.configure(
        f'event_handlers = ["user={script}"]\n'
        'plugin_dirs = ["/etc/serfd/plugins.d"]\n[plugins.notebook]\n'
    )
    one.run("systemctl start serfd")
    one.run("serfctl event hello")
    one.until("grep '^hello in /var/lib/serfd$' /var/lib/serfd/event")
    one.until("grep '^hello$' /var/lib/serfd/notebook/last")
    one.fails("ls /srv/shared/x")


def test_a_plugin_runs_in_its_own_process_which_ends_with_the_daemon(one: Machine) -> None:
    one.write("/etc/serfd/plugins.d/notebook.py", NOTEBOOK)
    table = '[plugins.notebook]\nmemory_limit = "200MB"\n[plugins.second]\nplugin = "notebook"\n'
    one.configure(f'plugin_dirs = ["/etc/serfd/plugins.d"]\n{table}')
    one.run("systemctl start serfd; systemctl reload serfd; serfctl event hello")
    one.until("grep '^hello$' /var/lib/serfd/notebook/last")
    pid, second = re.findall(r"pid (\d+)", one.run("serfctl plugins"))
    # The unit's sandbox lets serfd fork both from itself, so all three have the same addresses.
    daemon = one.run("systemctl show --value -p MainPID serfd").strip()
    heaps = [one.run(f"grep -m1 heap /proc/{each}/maps") for each in (daemon, pid, second)]
    assert len({heap.split("-")[0] for heap in heaps}) == 1
    one.run(f"kill -STOP {pid}; systemctl kill --kill-who=main --signal=KILL serfd")
    one.until(f"test ! -e /proc/{pid}")
