"""A soft reboot counts as a reboot, although the kernel's boot id stays."""

import os
import signal

import pytest

from serfd.agent.boot_file import INVOCATION_LINK
from tests.end_to_end.processes import SERFCTL, all_see, run, until
from tests.end_to_end.user_events import send_events

pytestmark = [
    pytest.mark.daemon,
    pytest.mark.long,
    pytest.mark.skipif(os.path.islink(INVOCATION_LINK), reason="serfd would go by this systemd"),
]


def lines_of(path):
    return path.read_text().split() if path.exists() else []


@pytest.mark.parametrize("end", [signal.SIGUSR2, signal.SIGKILL])
def test_it_ends_tags_lists_old_events_and_runs_the_jobs_for_a_boot(agents, tmp_path, end):
    systemctl = tmp_path / "systemctl"
    systemctl.write_text(f'#!/bin/sh\ncase "$*" in *SoftRebootsCount*) cat {tmp_path}/count;; esac')
    systemctl.chmod(0o755)
    (tmp_path / "count").write_text("0\n")
    job = {"command": ["sh", "-c", "echo boot >> boots"], "cron": "@reboot"}
    config = {
        "state_dir": str(tmp_path / "state"),
        "tags": {"role": "replica"},
        "event_handlers": ["user=echo $SERF_USER_EVENT >> handled"],
        "plugins": {"runner": {"jobs": {"greet": job}}},
    }
    path = f"{tmp_path}:{os.environ['PATH']}"
    host = agents.start("serfd", "n1", config=config, env={"PATH": path})
    peer = agents.start("serfd", "n2")
    host.join(peer)

    def serfctl(command, *words):
        return run(SERFCTL, command, f"-rpc-addr={host.rpc_addr}", *words).stdout

    def miss(event, *, soft_reboots):
        serfctl("event", "-wait", "-coalesce=false", f"before-{event}")
        host.signal(end)
        host.exit_code()
        send_events(peer, event)
        until("its gossip is over", lambda: peer.stats()["serf"]["event_queue"] == "0")
        (tmp_path / "count").write_text(f"{soft_reboots}\n")
        host.restart()
        all_see([host, peer], n1="alive", n2="alive")

    serfctl("tags", "-set", "role=primary")
    until("the job has run", lambda: lines_of(tmp_path / "boots"))

    miss("deploy", soft_reboots=0)
    until("the event has run", lambda: "deploy" in lines_of(tmp_path / "handled"))
    assert host.tags_of("n1")["role"] == "primary"
    assert lines_of(tmp_path / "boots") == ["boot"]

    miss("poweroff", soft_reboots=1)
    assert host.tags_of("n1")["role"] == "replica"
    until("the event is listed", lambda: "not run" in serfctl("deliveries"))
    assert "poweroff" not in lines_of(tmp_path / "handled")
    until("the job has run again", lambda: lines_of(tmp_path / "boots") == ["boot", "boot"])
