"""`keep_in_step` on real daemons, of which one runs the last release."""

import pytest

from serfd.client import connect
from tests.end_to_end.processes import SERFCTL, agents, run, until, until_is
from tests.interop.released_nodes import start_release

__all__ = ["agents", "start_release"]

pytestmark = [pytest.mark.daemon, pytest.mark.long]

MIRROR = """
import asyncio
from pathlib import Path
from serfd.hooks import keep_in_step

class Plugin:
    def __init__(self, agent):
        keep_in_step(agent, self.update, service="web", **{options})

    async def update(self, instances):
        await asyncio.sleep(2)  # a drain that did not wait would end before the file is written
        Path("{target}").write_text(" ".join(each.member.name for each in instances))
"""


@pytest.mark.parametrize(
    "options", [{}, {"quorum": 0, "holder_tags": {"mirror": "yes"}}], ids=["alone", "lease"]
)
def test_a_drain_on_the_older_member_waits_for_the_call(agents, start_release, tmp_path, options):
    (target := tmp_path / "outside").touch()
    (folder := tmp_path / "mirror").mkdir()
    (folder / "mirror.py").write_text(MIRROR.format(target=target, options=options))
    web = {"services": {"web": {"port": 80}}}
    mirror = {"plugin_dirs": [str(folder)], "plugins": {"mirror": {}}, "tags": {"mirror": "yes"}}
    new = agents.start("serfd", "new", config=web | mirror)
    old = start_release("old", config=web)
    old.join(new)
    until_is("both instances", target.read_text, "new old")

    drained = run(SERFCTL, "maint", f"-rpc-addr={old.rpc_addr}", "-enable", "-wait", "-delay=0s")
    assert (drained.returncode, target.read_text()) == (0, "new"), drained.stdout + drained.stderr
    with connect(old.rpc_addr) as serf:
        serf.maintenance("", enable=False)
    until_is("both instances", target.read_text, "new old")


INVENTORY = """
from pathlib import Path
from serfd.hooks import keep_in_step

class Plugin:
    def __init__(self, agent):
        self.name = agent.name
        more = {"give_up_after": 20} if agent.name == "new" else {}
        keep_in_step(agent, self.update, quorum=2, name="inventory", **more)

    def update(self, members):
        with open("calls", "a") as calls:
            print(self.name, file=calls)
        if self.name == "new":
            raise OSError("no route to the database")
"""


def test_a_failing_holder_lets_a_drain_of_the_last_release_pass_and_then_hands_over_to_it(
    agents, start_release, tmp_path
):
    (calls := tmp_path / "calls").touch()
    (folder := tmp_path / "inventory").mkdir()
    (folder / "inventory.py").write_text(INVENTORY)
    config = {"services": {"web": {"port": 80}}, "plugin_dirs": [str(folder)]}
    config["plugins"] = {"inventory": {}}
    new = agents.start("serfd", "new", config=config)  # it ranks first for this name of the lease
    old = start_release("old", config=config)
    old.join(new)
    until("the new member holds", lambda: "new" in calls.read_text())
    before = len(calls.read_text())

    words = "-enable", "-wait", "-service=web", "-delay=0s"
    drained = run(SERFCTL, "maint", f"-rpc-addr={old.rpc_addr}", *words)
    assert drained.returncode == 0, drained.stdout + drained.stderr
    assert "old" not in calls.read_text()[before:]
    until("the old member holds", lambda: "old" in calls.read_text()[before:])
    status = SERFCTL, "status", f"-rpc-addr={new.rpc_addr}"
    until("the problem ends", lambda: "out of step" not in run(*status).stdout)
