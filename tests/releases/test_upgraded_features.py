"""In an upgrade from the last release, a resource has one holder, and each post arrives once."""

import signal
import time

import pytest

from plugins.webhook.timing import INTERVAL
from serfd import client
from tests.end_to_end.processes import agents, until, until_is
from tests.plugins.webhook.receivers import receiver
from tests.releases.sources import ROOT, last_release_in

__all__ = ["agents", "receiver"]

pytestmark = [pytest.mark.daemon, pytest.mark.long]

NAMES = ["n1", "n2", "n3"]


def configuration(folder, address):
    """Return the tables of a resource, and of a webhook for each value of `in_order`."""
    runs, root = folder / "runs", folder.parent
    thing = {
        "gained": f"touch {runs}; test $(ls {root}/*/runs | wc -l) = 1 || touch {root}/twice",
        "lost": f"rm -f {runs}",
    }
    hook = {"plugin": "webhook", "once": True, "url": f"http://{address}/ordered"}
    mixed = {"url": f"http://{address}/mixed", "events": ["user:deploy", "member-leave"]}
    return {
        "state_dir": f"{folder}/state",
        "snapshot_path": f"{folder}/snapshot",
        "plugins": {
            "owner": {"things": {"db": thing}},
            "ordered": hook | {"events": ["user:deploy"], "in_order": True},
            "mixed": hook | mixed | {"in_order": False},
        },
    }


def test_a_rolling_upgrade_keeps_one_holder_and_each_post(agents, receiver, tmp_path):
    def installed(name, code):
        config = configuration(tmp_path / name, receiver.address)
        return agents.prepare("serfd", name, config=config, env={"PYTHONPATH": str(code)})

    def meet():
        with client.connect(running["n1"].rpc_addr) as serf:
            serf.join([running[name].bind for name in NAMES[1:]])
        for agent in running.values():
            with client.connect(agent.rpc_addr) as serf:
                until("all meet", lambda s=serf: len(s.members(status="alive")) == len(NAMES))
        until_is("holders", lambda: len(list(tmp_path.glob("*/runs"))), 1)

    def posts():
        return [
            [request.json["text"] for request in receiver.requests if request.path == path]
            for path in ("/ordered", "/mixed")
        ]

    def deploy_from_each():
        for agent in running.values():
            expected.append(f"v{len(expected)}")
            with client.connect(agent.rpc_addr) as serf:
                serf.event("deploy", expected[-1].encode(), coalesce=False)
            until_is("the posts", posts, [expected] * 2)
        time.sleep(2 * INTERVAL)  # no condition: a member that doubts a post repeats it by then

    old_code = last_release_in(tmp_path / "old")
    running, expected = {}, []
    for name in NAMES:
        (tmp_path / name).mkdir()
        running[name] = installed(name, old_code)
        agents.launch(running[name])
    meet()
    (tmp_path / "twice").unlink(missing_ok=True)  # each may have held until they met
    for name in NAMES:
        deploy_from_each()
        old = running[name]
        old.signal(signal.SIGTERM)
        old.exit_code()
        running[name] = new = installed(name, ROOT)
        new.launch(old.bind, old.rpc_addr)
        new.wait_until_ready()
        meet()
    deploy_from_each()
    assert posts() == [expected] * 2
    assert not (tmp_path / "twice").exists()
