"""serfd as a systemd service: start, reload, hang, crash, restart, upgrade, reboot."""

import json

import pytest

from tests.systemd.machines import PROGRAMS, Machine

pytestmark = pytest.mark.interop(*PROGRAMS)

EXPOSURE = 16
"""What `systemd-analyze security` says of the unit, multiplied by 10; lower is safer."""
JOIN_TWO = 'start_join = ["10.9.0.2"]\nprofile = "wan"\n'
"""With the profile `wan`, a restart on a slow machine is shorter than the detection of failures."""
QUICKLY = "[Service]\nRestartSec=100ms\nWatchdogSec=3s\nTimeoutAbortSec=3s\n"
HANGING_PLUGIN = """\
import time
from serfd.hooks import hookimpl

@hookimpl
def user_event(event):
    time.sleep(1000)
"""
"""In the daemon's process, it keeps serfd from feeding the watchdog."""
CAUSES = {
    "crash": "systemctl kill --kill-whom=main --signal=SEGV serfd",
    "suspension": "systemctl kill --kill-whom=main --signal=STOP serfd",
    "hanging plugin": "serfctl event hang",
}
CHANGES = {
    "restart": "",
    "upgrade": "/opt/serfd/bin/pip install --quiet --no-deps --no-index /srv/serfd-999.0-*.whl; ",
}


def serf(machine: Machine) -> None:
    """Start Debian's service `serf`, a real Serf agent, on this machine."""
    settings = {"node_name": machine.name, "bind": machine.address, "profile": "wan"}
    machine.write("/etc/serf/serf.json", json.dumps(settings))
    machine.run("systemctl start serf")


def heard(machine: Machine, event: str, name: str) -> str:
    """Return a command that succeeds if the Serf agent there has logged this event of a member."""
    current = "_SYSTEMD_INVOCATION_ID=$(systemctl show -P InvocationID serf)"
    return f"journalctl --output cat {current} | grep -E 'EventMember{event}: {name}'"


def shown(machine: Machine, what: str) -> str:
    """Return what `systemctl show` says about serfd."""
    return machine.run(f"systemctl show --value --property {what} serfd").strip()


def test_the_commands_in_the_readme_install_a_hardened_service(one: Machine) -> None:
    one.configure("")
    one.run("systemctl start serfd")
    assert one.run("systemctl is-enabled serfd") == "enabled\n"
    assert one.run("ps -o user= -p $(systemctl show -P MainPID serfd)") == "serfd\n"
    one.run(f"systemd-analyze security --no-pager --threshold={EXPOSURE} serfd")


def test_the_service_is_active_only_after_it_has_joined(one: Machine, two: Machine) -> None:
    serf(two)
    one.configure(JOIN_TWO)
    one.run("systemctl start serfd")
    log = one.log()
    assert log.index("agent: joined: 1 nodes") < log.index("Started serfd.service")
    one.until("systemctl show -P StatusText serfd | grep '^one: 2 members, 0 failed, 0 left$'")


def test_a_start_without_any_answering_peer_is_repeated(one: Machine, two: Machine) -> None:
    one.configure(JOIN_TWO, unit=QUICKLY)
    one.fails("systemctl start serfd")
    serf(two)
    one.until("systemctl is-active serfd")


def test_a_reload_applies_new_settings_and_refuses_invalid_ones(one: Machine) -> None:
    one.configure('tags = { role = "web" }')
    one.run("systemctl start serfd")
    process = shown(one, "MainPID")
    one.configure('tags = { role = "db" }')
    one.run("systemctl reload serfd")
    one.until("serfctl members | grep role=db")
    one.configure('tags = { role = "cache" }\nevent_bufer = 1')
    one.fails("systemctl reload serfd")
    assert "event_bufer" in one.run("journalctl --sync; journalctl --unit serfd --lines 10")
    assert shown(one, "MainPID") == process
    assert "role=db" in one.run("serfctl members")


@pytest.mark.parametrize(
    ("mistake", "cause"),
    [("event_bufer = 1", "event_bufer"), ('interface = "eth99"', "eth99")],
    ids=["unknown key", "a setting that only a start applies"],
)
def test_a_refused_reload_is_a_problem_until_the_next_success(one: Machine, mistake, cause) -> None:
    one.configure('tags = { role = "web" }')
    one.run("systemctl start serfd")
    one.configure(f'tags = {{ role = "db" }}\n{mistake}')
    one.fails("systemctl reload serfd")
    one.until(f"serfctl status -all | grep 'the last reload has failed: .*{cause}'")
    one.run(f"serfctl history | grep 'reload failed: .*{cause}'")
    one.until("systemctl show -P ActiveState serfd | grep -x active")
    assert "role=web" in one.run("serfctl members")
    one.configure('tags = { role = "db" }')
    one.run("systemctl reload serfd")
    one.until("serfctl history | grep 'reload succeeded'")
    assert "reload has failed" not in one.run("serfctl status -all")
    assert "role=db" in one.run("serfctl members")


def test_a_reload_whose_check_times_out_is_a_problem(one: Machine) -> None:
    one.configure("")
    one.run("systemctl start serfd")
    one.configure("", unit="[Service]\nTimeoutStartSec=3s\n")
    one.run("mkfifo -m 644 /run/serfd/hangs")
    one.write("/etc/serfd/serfd.toml", 'keyring_file = "/run/serfd/hangs"')
    one.fails("systemctl reload serfd")
    one.until("serfctl status -all | grep 'the last reload has failed: .*crashed or timed out'")


def test_a_reload_is_checked_although_secrets_come_from_credentials(one: Machine) -> None:
    rpc = "LoadCredential=rpc.toml:/etc/credstore/rpc.toml"
    one.configure("", unit=f"[Service]\n{rpc}\nLoadCredential=keys:/etc/credstore/serfd-keys\n")
    one.write("/etc/credstore/rpc.toml", 'rpc_addr = "127.0.0.1:7400"\nrpc_auth = "secret"')
    one.run("""echo "[\\"$(serfctl keygen)\\"]" > /etc/credstore/serfd-keys""")
    one.run("chmod 600 /etc/credstore/*")
    one.run("ln -s /run/credentials/serfd.service/rpc.toml /etc/serfd")
    keys = 'keyring_file = "/run/credentials/serfd.service/keys"\nkeys_from_file_only = true'
    serfctl = "SERF_RPC_ADDR=127.0.0.1:7400 SERF_RPC_AUTH=secret serfctl"
    try:
        one.write("/etc/serfd/keys.toml", keys)
        one.run("systemctl restart serfd")
        one.run(f"{serfctl} info | grep 'encrypted = true'")
        one.write("/etc/serfd/serfd.toml", f'bind = "{one.address}"\ntags.role = "db"')
        one.run("systemctl reload serfd")
        one.until(f"{serfctl} members | grep role=db")
        one.write("/etc/serfd/serfd.toml", 'tags.role = "web"\ninterface = "eth99"')
        one.fails("systemctl reload serfd")
        one.until(f"{serfctl} status | grep 'the last reload has failed: .*eth99'")
        one.run(f"{serfctl} members | grep role=db")
    finally:
        one.run("rm -r /etc/credstore /etc/serfd/rpc.toml /etc/serfd/keys.toml")


def test_serfs_unit_can_call_the_agent_after_its_start_with_type_notify(one: Machine) -> None:
    one.write(
        "/etc/systemd/system/serf.service.d/moved.conf",
        "[Service]\nType=notify\nExecStart=\nExecStart=/usr/bin/serfd agent -config-dir=/etc/serf\n"
        "ExecStartPost=/usr/bin/serf tags -set role=web\n",
    )
    try:
        one.run("systemctl daemon-reload")
        serf(one)
        one.run("serfctl members | grep role=web")
    finally:
        one.run("rm -r /etc/systemd/system/serf.service.d; systemctl daemon-reload")


def test_an_invalid_configuration_is_not_tried_again(one: Machine) -> None:
    one.configure("event_bufer = 1", unit=QUICKLY)
    one.fails("systemctl start serfd")
    # If systemd were going to start it again, the state would be `activating`.
    assert shown(one, "ActiveState") == "failed"
    assert shown(one, "ExecMainStatus") == "78"
    assert "event_bufer" in one.log()


SLOW_PLUGIN = """\
import threading, time
from serfd.hooks import hookimpl

stopped = threading.Event()
threading.Thread(target=stopped.wait).start()

@hookimpl
async def start(agent):
    time.sleep(1)
    await agent.sleep(12)

@hookimpl
def stop():
    stopped.set()
"""


@pytest.mark.parametrize("own_process", ["false", "true"])
def test_systemd_waits_for_a_slow_plugin_and_reloads_despite_its_thread(
    one: Machine, own_process: str
) -> None:
    one.write("/etc/serfd/slow.d/slow.py", SLOW_PLUGIN)
    one.configure(
        f'drop_in_dir = "slow.d"\nown_process = {own_process}',
        unit="[Service]\nTimeoutStartSec=10\nWatchdogSec=5\n",
    )
    one.run("systemctl start serfd")
    one.run("systemctl reload serfd")
    one.until(
        "journalctl _SYSTEMD_INVOCATION_ID=$(systemctl show -P InvocationID serfd)"
        " | grep 'Reload complete'"
    )
    assert "Failed to reload" not in one.log()


@pytest.mark.parametrize("cause", CAUSES)
def test_systemd_starts_serfd_again_after_a(one: Machine, cause: str) -> None:
    one.write("/etc/serfd/plugins.d/hanging.py", HANGING_PLUGIN)
    one.configure(
        'plugin_dirs = ["/etc/serfd/plugins.d"]\nhook_timeout = "1s"\n'
        "[plugins.hanging]\nown_process = false",
        unit=QUICKLY,
    )
    one.run("systemctl start serfd")
    one.run(CAUSES[cause])
    one.until("test $(systemctl show -P NRestarts serfd) = 1 && systemctl is-active serfd")
    assert "1 members" in shown(one, "StatusText")
    if cause == "hanging plugin":
        log = one.run("journalctl --sync; journalctl --unit serfd --lines 100")
        assert 'hanging.py", line 6 in user_event' in log


@pytest.mark.parametrize("change", CHANGES)
def test_a_peer_does_not_report_a_node_as_failed_after_a(
    one: Machine, two: Machine, change: str
) -> None:
    serf(two)
    one.configure(JOIN_TWO)
    one.run("systemctl start serfd")
    one.configure(JOIN_TWO + 'tags = { started = "again" }')
    one.run(CHANGES[change] + "systemctl restart serfd")
    two.until("serf members -tag started=again -status alive | grep one")
    two.fails(heard(two, "(Failed|Leave)", "one"))
    two.run(heard(two, "Join", "one"))
    if change == "upgrade":
        assert "serfd 999.0 running!" in one.log()


@pytest.mark.parametrize(("leave", "status"), [("false", "alive"), ("true", "left")])
def test_a_stop_is_a_leave_only_if_configured(
    one: Machine, two: Machine, leave: str, status: str
) -> None:
    serf(two)
    one.configure(f"{JOIN_TWO}leave_on_terminate = {leave}")
    one.run("systemctl start serfd")
    one.run("systemctl stop serfd")
    # A leave reaches the others before serfd ends. With `wan`, no failure has been noticed yet.
    two.run(f"serf members -status {status} | grep one")
    assert (shown(one, "Result"), shown(one, "ExecMainStatus")) == ("success", "0")


SLOW_STOP = """\
from serfd.hooks import hookimpl

@hookimpl
async def stop(agent):
    await agent.sleep(3)
    agent.logger.info("has tidied up")
"""


def test_a_leave_as_the_units_stop_command_lets_the_stop_hooks_finish(one: Machine) -> None:
    one.write("/etc/serfd/tidy.d/tidy.py", SLOW_STOP)
    one.configure('drop_in_dir = "tidy.d"', unit="[Service]\nExecStop=serfctl leave\n")
    one.run("systemctl start serfd")
    invocation = shown(one, "InvocationID")
    one.run("systemctl stop serfd")
    assert (shown(one, "Result"), shown(one, "ExecMainStatus")) == ("success", "0")
    log = one.run(f"journalctl --sync; journalctl _SYSTEMD_INVOCATION_ID={invocation}")
    assert "has tidied up" in log
