"""A rolling upgrade from the last release repeats no user event, and pages nobody."""

import signal
import time

import pytest

from serfd import client
from serfd.agent.outages.rules import MEETING_TIME
from tests.end_to_end.processes import agents, until, until_is
from tests.releases.sources import ROOT, last_release_in

__all__ = ["agents"]

pytestmark = [pytest.mark.daemon, pytest.mark.long]

NAMES = ["n1", "n2", "n3"]
PLUGIN = """
from serfd.hooks import hookimpl

def note(agent, line):
    with open(f"{agent.name}/hook", "a") as calls:
        print(line, file=calls)

@hookimpl
def user_event(agent, event):
    note(agent, event.payload.decode())

@hookimpl
def member_failed(agent, members):
    for member in members:
        note(agent, member.name)
"""


def configuration(folder, *, has_snapshot):
    snapshot = {"snapshot_path": f"{folder}/snapshot"} if has_snapshot else {}
    return snapshot | {
        "state_dir": f"{folder}/state",
        "drop_in_dir": str(folder.parent / "drop_ins"),
        "event_handlers": [
            f"user=cat >> {folder}/script",
            f"member-failed=cut -f1 >> {folder}/script",
        ],
        # A restart is over before the others declare the member failed, even on a busy machine.
        "gossip": {"suspicion_mult": 15, "suspicion_max_timeout_mult": 1},
    }


@pytest.mark.parametrize("has_snapshots", [False, True])
def test_a_rolling_upgrade_repeats_no_event_and_pages_nobody(agents, tmp_path, has_snapshots):
    def installed(name, code):
        config = configuration(tmp_path / name, has_snapshot=has_snapshots)
        return agents.prepare("serfd", name, config=config, env={"PYTHONPATH": str(code)})

    def meet():
        addresses = [agent.bind for agent in running.values()]
        with client.connect(running["n1"].rpc_addr) as serf:
            serf.join(addresses[1:])
        for agent in running.values():
            with client.connect(agent.rpc_addr) as serf:
                until("all meet", lambda s=serf: len(s.members(status="alive")) == len(running))

    def calls():
        files = [tmp_path / name / kind for name in NAMES for kind in ("hook", "script")]
        return [file.read_text().split() if file.exists() else [] for file in files]

    def deploy(sender):
        expected.append(f"v{len(expected)}")
        with client.connect(running[sender].rpc_addr) as serf:
            serf.event("deploy", expected[-1].encode())
        until_is("the calls", calls, [expected] * 6)

    (tmp_path / "drop_ins").mkdir()
    (tmp_path / "drop_ins/pager.py").write_text(PLUGIN)
    old_code = last_release_in(tmp_path / "old")
    running, expected = {}, ["n4"]
    for name in [*NAMES, "n4"]:
        (tmp_path / name).mkdir()
        running[name] = installed(name, old_code)
        agents.launch(running[name])
    meet()
    running.pop("n4").kill()
    until_is("the pages for a real failure", calls, [expected] * 6)
    for name in NAMES:
        for sender in NAMES * 2:
            deploy(sender)
        old = running[name]
        old.signal(signal.SIGTERM)
        old.exit_code()
        running[name] = new = installed(name, ROOT)
        new.launch(old.bind, old.rpc_addr)
        new.wait_until_ready()
        meet()
    time.sleep(MEETING_TIME + 2)  # no condition: a made-up failure would come by then
    deploy("n1")
