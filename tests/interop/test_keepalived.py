"""keepalived, configured by the plugin `template`, beside the plugin `vip`."""

import signal
import subprocess
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

from tests.end_to_end.hosts import Host, Switch, switch
from tests.end_to_end.processes import (
    LOCAL,
    SERFD,
    AgentProcess,
    all_see_exactly,
    toml,
    until,
    until_is,
)  # fmt: skip
from tests.programs import require

pytestmark = pytest.mark.interop("keepalived")
__all__ = ["switch"]

TEMPLATE = Path(__file__).parents[2] / "conf/templates/keepalived.conf.j2"
BY_VIP, BY_KEEPALIVED = "10.9.0.100", "10.9.0.200"


class Balancer:
    """A host with serfd and keepalived, each with an address to share."""

    def __init__(self, host: Host, name: str, folder: Path) -> None:
        self.host = host
        self.folder = folder / name
        self.folder.mkdir()
        template = self.folder / "keepalived.conf.j2"
        template.write_text(TEMPLATE.read_text().replace("10.0.0.100", BY_KEEPALIVED))
        self.target = self.folder / "keepalived.conf"
        config = self.folder / "serfd.toml"
        plugins = {
            "template": {
                "template": str(template),
                "target": str(self.target),
                "statuses": ["alive", "failed"],
                "check": ["keepalived", "-t", "-f", "{}"],
            },
            "vip": {
                "addresses": {
                    f'"{BY_VIP}/24"': {"interface": "eth0", "settle": "2s", "prefer": ["lb1"]}
                }
            },
        }
        config.write_text(toml({"plugins": plugins}))
        options = [f"-config-file={config}", LOCAL, "-retry-join=10.9.0.1", "-retry-interval=1s"]
        self.agent = AgentProcess(
            "serfd", name, [*host.prefix, SERFD], options, folder=folder, env={}
        )
        self._keepalived: subprocess.Popen[bytes] | None = None

    def start_keepalived(self) -> None:
        files = [f"-{kind}{self.folder / kind}" for kind in "prcb"]
        argv = [require("keepalived"), "-n", "-l", "-P", *files, "-f", str(self.target)]
        with (self.folder / "keepalived.log").open("wb") as log:
            self._keepalived = subprocess.Popen(
                [*self.host.prefix, *argv], stdout=log, stderr=log, start_new_session=True
            )

    def has_peers(self) -> bool:
        """Whether the plugin has written a file with the other host."""
        text = self.target.read_text() if self.target.exists() else ""
        return "10.9.0" in text.partition("unicast_peer {")[2].partition("}")[0]

    def crash(self) -> None:
        """End everything without a word to the others, as a power failure does."""
        self.host.ip("link set eth0 down")
        self.end()

    def end(self) -> None:
        if self.agent.is_running:
            self.agent.kill()
        if self._keepalived is not None:
            self._keepalived.send_signal(signal.SIGTERM)
            self._keepalived.wait(60)
            self._keepalived = None


@pytest.fixture
def balancers(switch: Switch, tmp_path: Path) -> Iterator[list[Balancer]]:
    made = [
        Balancer(host, f"lb{number}", tmp_path) for number, host in enumerate(switch.hosts[:2], 1)
    ]
    yield made
    for each in made:
        each.end()
        print((each.folder / "keepalived.log").read_text())


def test_keepalived_follows_the_members_and_leaves_the_address_of_serfd_alone(balancers):
    for number, each in enumerate(balancers, 1):
        each.agent.launch(f"10.9.0.{number}:7946", f"unix:{each.folder}/rpc.sock")
    for each in balancers:
        each.agent.wait_until_ready()
    all_see_exactly([each.agent for each in balancers], {"lb1": "alive", "lb2": "alive"})
    for each in balancers:
        until("the peers are there", each.has_peers)
        each.start_keepalived()

    def holders(address: str) -> list[bool]:
        return [each.host.has(address) for each in balancers]

    for address in (BY_VIP, BY_KEEPALIVED):
        until_is("who has the address", partial(holders, address), [True, False])
    balancers[0].crash()
    for address in (BY_VIP, BY_KEEPALIVED):
        until("the other has it", partial(balancers[1].host.has, address))
