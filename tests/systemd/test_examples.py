"""The manual's small examples of failovers and checks, under the unit and with Debian's programs.

Each runs while all is well, and then with the fault that it is meant for. Only times are shortened.
"""

import re
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.end_to_end.pages import COMMAND
from tests.end_to_end.processes import LIMIT, until
from tests.systemd.guides import follow
from tests.systemd.machines import PROGRAMS, SOURCE
from tests.systemd.units import add_units, documented, quoted

pytestmark = pytest.mark.interop(
    *PROGRAMS, "curl", "haproxy", "keepalived", "nginx", "redis-server"
)

OWNER = "plugins/owner.md"
SERVER = "postgresql@15-main.service"
JOIN = 'retry_join = ["10.9.0.1", "10.9.0.2"]\nretry_interval = "1s"\n'
QUICK_CHECKS = '[plugins.health]\ninterval = "1s"\nfailures = 1\nhold = "0s"\n'
HAS_ADDRESS = "ip address | grep -F 10.9.0.100/"
START_WEB = """
mkdir -p /srv/web; touch /srv/web/health
systemd-run --collect --unit web python3 -m http.server --directory /srv/web 8080
"""
SLOW_STOP = """
[Service]
ExecStartPre=touch /srv/started
ExecStopPost=sh -c 'sleep 2; touch /srv/stopped'
"""
"""A drop-in for a database whose last checkpoint takes a while. All machines share one clock."""
CHANGED = "serfd haproxy keepalived nginx postgresql redis systemd/system"
"""The directories in /etc that the tests change."""
RESTORE = f"""
systemctl stop serfd
systemctl stop haproxy keepalived nginx redis-server {SERVER}
systemctl stop web worker scheduler backup.timer || true  # most tests do not have them
umount --quiet /srv/data || true
cd /etc; rm -r {CHANGED}; tar -xf /srv/etc.tar
systemctl daemon-reload
systemctl reset-failed
"""


@pytest.fixture(autouse=True)
def machines(one, two, three):
    """The three machines. Afterwards, /etc is as other tests expect it."""
    all_three = (one, two, three)
    on_each(all_three, lambda it: it.run(f"tar -cf /srv/etc.tar -C /etc {CHANGED}"))
    yield all_three
    on_each(all_three, lambda it: it.run(RESTORE))


def on_each(machines, step):
    with ThreadPoolExecutor() as pool:
        list(pool.map(step, machines))


def start(machines, settings, *, overrides=""):
    """Start serfd with an example's settings, and with `overrides` in a later file."""

    def configure(machine):
        machine.write("/etc/serfd/test.toml", overrides)
        machine.configure((JOIN if len(machines) > 1 else "") + here(settings))

    on_each(machines, configure)
    on_each(machines, lambda it: it.run("systemctl start serfd"))


def here(text):
    return text.replace("10.0.0.", "10.9.0.")


def holder_and_others(machines, condition):
    """Wait until a shell command succeeds on some machine; return that one first."""
    script = f"if {condition} >/dev/null; then echo yes; fi"
    [holder] = until(condition, lambda: [it for it in machines if it.run(script)])
    return [holder, *(it for it in machines if it is not holder)]


def test_postgresql_has_stopped_before_it_starts_on_the_next_host(machines):
    for machine in machines:
        add_units(machine, {f"{SERVER}.d/slow.conf": SLOW_STOP})
    start(machines, documented(OWNER, "toml", 'follows = "db"'))
    old, new, _ = holder_and_others(machines, HAS_ADDRESS)
    old.run(f"pg_isready; serfctl owner -move db -to {new.name}")
    new.until(f"pg_isready && {HAS_ADDRESS}")
    old.fails(f"pg_isready || {HAS_ADDRESS}")
    old.until("test /srv/stopped -nt /srv/started")
    assert int(old.run("date +%s%N -r /srv/stopped")) < int(new.run("date +%s%N -r /srv/started"))


def test_postgresql_leaves_a_host_without_its_disk_and_one_where_it_serves_nobody(one, two):
    mount = "mkdir -p /srv/data; mount -t tmpfs data /srv/data"
    on_each((one, two), lambda it: it.run(mount))
    sooner = '[plugins.owner.things.db]\ngive_up_after = "10s"\nsettle = "1s"\n'
    start((one, two), documented(OWNER, "toml", "pg_isready"), overrides=QUICK_CHECKS + sooner)
    one.until("serfctl owner | grep -w held")
    first, second = holder_and_others((one, two), "pg_isready")

    first.run("umount /srv/data; rmdir /srv/data")
    second.until('serfctl owner | grep "$(hostname) *held" && pg_isready')
    first.fails("pg_isready")

    first.run(mount)
    second.run("rm /run/postgresql/.s.PGSQL.5432")  # The unit stays active, but serves nobody.
    first.run("until pg_isready; do sleep 1; done", limit=LIMIT + 40)
    second.fails(f"systemctl is-active {SERVER}")


def test_a_unit_that_systemd_keeps_failing_to_start_is_reported_and_moves(one, two):
    unit = "[Service]\nType=forking\nRestart=always\nRestartSec=3\nExecStart={}\n"
    add_units(one, {"worker.service": unit.format("false")})
    add_units(two, {"worker.service": unit.format("sh -c 'sleep infinity &'")})
    table = '[plugins.owner.things.worker]\nunit = "worker.service"\nprefer = ["one"]\n'
    start((one, two), table + 'settle = "1s"\ngive_up_after = "5s"\n')
    warned = "journalctl --unit serfd | grep 'WARN.*worker.service cannot start'"
    one.run(f"until {warned}; do sleep 1; done", limit=LIMIT + 30)
    two.until("systemctl is-active worker")
    one.fails("systemctl is-active worker | grep activating")


def test_the_check_of_a_port_moves_the_address(one, two):
    page = "guides/failover.md"
    frontend = "printf 'frontend f\\n bind :80\\n' >> /etc/haproxy/haproxy.cfg"
    on_each((one, two), lambda it: it.run(f"{frontend}; systemctl restart haproxy"))
    settings = documented(page, "toml", "plugins.vip").replace("host1", "one")
    settings, count = re.subn("checks.haproxy.*", quoted(page, "checks.haproxy.command"), settings)
    assert count == 1
    start((one, two), settings, overrides=QUICK_CHECKS)
    one.until(f"serfctl members -name one | grep health=passing && {HAS_ADDRESS}")
    one.run("systemctl stop haproxy")
    two.until(HAS_ADDRESS)
    one.fails(HAS_ADDRESS)


def test_the_checks_of_a_member_notice_a_dead_server_and_a_full_disk(one):
    one.run(START_WEB + "mkdir -p /srv/data; mount -t tmpfs -o size=1m data /srv/data")
    # The machines share the file system of `/`, so another one is filled.
    settings = documented("plugins/health.md", "toml", "df ").replace(" / ", " /srv/data ")
    start([one], settings, overrides=QUICK_CHECKS)
    one.until("serfctl query _health 'app passing' && serfctl members | grep health=passing")
    one.run("systemctl stop web; fallocate --length 950K /srv/data/full")
    for check in ("web", "disk"):
        one.until(f"serfctl status | grep \"check '{check}' is critical\"")


def test_restricted_programs_work_with_the_settings_that_permissions_names(one):
    commands = {"pidof": "systemd-journald", "ping": "-c 1 127.0.0.1", "journalctl": "--system -n1"}
    settings = QUICK_CHECKS + "".join(
        f'checks.{name}.command = "{name} {words} || exit 2"\n' for name, words in commands.items()
    )
    start([one], settings)
    for name in commands:
        one.until(f"serfctl status | grep \"check '{name}' is critical\"")
    advised = re.findall(r"\w+=[\w-]+", one.run("serfctl permissions"))
    one.configure(settings, unit="\n".join(["[Service]", *advised]))
    one.run("systemctl restart serfd")
    one.until("serfctl members | grep health=passing")


def test_a_handler_gets_the_true_usage_of_the_disk_with_the_home_directories(one):
    one.run("mount -t tmpfs -o size=10M,mode=755 homes /home; fallocate -l 9M /home/large")
    try:
        start([one], 'event_handlers = ["user=df --output=pcent /home > usage"]')
        one.run("serfctl event -wait measure")
        assert one.run("cat /var/lib/serfd/usage").split() == ["Use%", "90%"]
    finally:
        one.run("umount /home")


def test_programs_give_the_hosts_answers_with_the_settings_that_permissions_names(one):
    commands = ["ls /tmp/marker", "hostname", "findmnt -no VFS-OPTIONS /"]
    settings = f"event_handlers = ['user=({'; '.join(commands)}) > answers']"

    def answers():
        one.run("hostname renamed; serfctl event -wait ask; hostname one")
        return one.run("cat /var/lib/serfd/answers").splitlines()

    one.run("touch /tmp/marker")
    start([one], settings)
    name, options = answers()
    assert (name, options[:3]) == ("one", "ro,")
    advice = one.run("serfctl permissions")
    assert "findmnt shows writable file systems as read-only" in advice
    advised = re.findall(r"\w+=(?:no|/tmp /var/tmp)", advice)
    one.configure(settings, unit="\n".join(["[Service]", *advised]))
    one.run("systemctl restart serfd")
    assert answers()[:2] == ["/tmp/marker", "renamed"]


def test_redis_keeps_a_write_when_its_primary_stops(machines):
    page = "guides/redis.md"
    for machine in machines:
        machine.write("/srv/redis.conf", here(documented(page, "text", "replicaof")))
        machine.run("cat /srv/redis.conf >> /etc/redis/redis.conf; systemctl restart redis-server")
        machine.write("/etc/serfd/redis-role", here(documented(page, "bash", "promote")))
        machine.run(f"{quoted(page, 'chgrp')}; {quoted(page, 'chmod')}")
    start(machines, documented(page, "toml", "rank ="))
    (write, _), (count, _) = COMMAND.findall(here(documented(page, "console", "greeting")))
    primary, replica, _ = holder_and_others(machines, HAS_ADDRESS)
    replica.until(f"{count} | grep -x 2 && {write} | grep -x OK")
    primary.run(quoted(page, "systemctl stop"))
    client = write.partition(" SET ")[0]
    replica.until(f"{client} SET another value | grep -x OK")
    assert replica.run(f"{client} GET greeting") == "hello\n"


def test_keepalived_gives_up_the_address_of_an_unhealthy_member(one, two):
    page = "plugins/vip.md"
    tracking = documented(page, "text", "track_file").partition("    ...")[0]
    template = here((SOURCE / "conf/templates/keepalived.conf.j2").read_text())
    template = template.replace("vrrp_instance serfd {\n", tracking)
    for machine in (one, two):
        machine.write("/etc/serfd/keepalived.conf.j2", template)
        machine.write("/etc/serfd/unhealthy.j2", documented(page, "jinja", "critical"))
    tables = [documented(page, "toml", name) for name in ("keepalived.conf.j2", "unhealthy.j2")]
    start((one, two), "".join(['tags = { role = "balancer" }\n', *tables]))
    for machine, peer in ((one, two), (two, one)):
        machine.until(f"grep -w {peer.address} /etc/keepalived/keepalived.conf")
        machine.run(quoted(page, "systemctl start"))
    one.until(f"{HAS_ADDRESS} && serfctl status | grep 'State: *healthy'")
    one.run("serfctl maint -enable")
    two.until(HAS_ADDRESS)
    one.until(f"! {HAS_ADDRESS}")
    # Only the tracked file has moved it: the member is still in keepalived's configuration.
    one.run("grep 'priority 250' /etc/keepalived/keepalived.conf")


def test_a_file_that_nginx_includes_drops_a_dead_instance(one, two):
    page = "guides/load-balancer.md"
    on_each((one, two), lambda it: it.run(START_WEB))
    start((one, two), documented(page, "toml", "[services.web]").replace('"2s"', '"1s"'))
    follow(page, {"host1": one}, start="## A file that nginx includes")
    lists_two = f"grep {two.address} /etc/nginx/conf.d/upstream.conf"
    one.until(lists_two)
    # nginx loads this only if serfd's next reload works.
    site = "server { listen 81; location / { proxy_pass http://web; } }"
    one.write("/etc/nginx/conf.d/site.conf", site)
    two.run("systemctl stop web")
    one.until(f"! {lists_two} && curl --fail http://127.0.0.1:81/health")


@pytest.mark.parametrize(("unit", "role"), [("backup.timer", "db"), ("scheduler", "worker")])
def test_a_plugin_of_the_toolkit_hands_its_unit_over_when_serfd_stops(machines, unit, role):
    units = {
        "scheduler.service": "[Service]\nExecStart=sleep infinity\n",
        "backup.timer": "[Timer]\nOnActiveSec=1d\nUnit=scheduler.service\n",
    }
    plugin = documented("reference/plugin-toolkit.md", "python", f'"{unit}"')
    for machine in machines:
        add_units(machine, units)
        machine.write("/etc/serfd/plugins.d/example.py", plugin)
    start(machines, f'drop_in_dir = "/etc/serfd/plugins.d"\ntags = {{ role = "{role}" }}\n')
    is_active = f"systemctl is-active {unit}"
    old, *others = holder_and_others(machines, is_active)
    old.run("systemctl stop serfd")
    old.fails(is_active)
    holder_and_others(others, is_active)
