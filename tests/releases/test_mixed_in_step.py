"""`keep_in_step` on one of two real daemons, while the other runs 0.5.0."""

import pytest

from serfd.client import connect
from tests.interop.test_released_nodes import start_release
from tests.system.processes import SERFCTL, agents, run, until_is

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
    old = start_release("0.5.0", "old", config=web)
    old.join(new)
    until_is("both instances", target.read_text, "new old")

    drained = run(SERFCTL, "maint", f"-rpc-addr={old.rpc_addr}", "-enable", "-wait", "-delay=0s")
    assert (drained.returncode, target.read_text()) == (0, "new"), drained.stdout + drained.stderr
    with connect(old.rpc_addr) as serf:
        serf.maintenance("", enable=False)
    until_is("both instances", target.read_text, "new old")
