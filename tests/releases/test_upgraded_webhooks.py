"""Three real daemons with plain tables are upgraded from the last release."""

import signal

import pytest

from tests.end_to_end.processes import agents, all_see_exactly, until_is
from tests.plugins.webhook.receivers import receiver
from tests.releases.holdings import holders
from tests.releases.sources import ROOT, last_release_in

__all__ = ["agents", "receiver"]

pytestmark = [pytest.mark.daemon, pytest.mark.long]

NAMES = ["n1", "n2", "n3"]
EVENTS = {"deploys": ["user:deploy"], "mixed": ["user:deploy", "member-leave"]}
"""The webhooks, which all have `once`."""


class Site:
    def __init__(self, agents, receiver, folder):
        self._agents, self._receiver, self._folder = agents, receiver, folder
        self.running = {}
        self.sent = []
        self.journal = folder / "journal"
        self.journal.touch()

    def prepare(self, name, code):
        """Write a member's configuration, and return a daemon that would read it."""
        db = {
            "gained": f"echo gained db {name} - >> {self.journal}",
            "lost": f"echo lost db {name} - >> {self.journal}",
            "prefer": NAMES,
            "settle": "1s",
        }
        plugins = {"owner": {"things": {"db": db}}}
        for hook, events in EVENTS.items():
            url = f"http://{self._receiver.address}/{hook}"
            plugins[hook] = {"plugin": "webhook", "url": url, "events": events, "once": True}
        config = {"state_dir": str(self._folder / name), "plugins": plugins}
        config["snapshot_path"] = f"{self._folder}/{name}.snapshot"
        config["retry_join"] = [first.bind for first in list(self.running.values())[:1]]
        return self._agents.prepare("serfd", name, config=config, env={"PYTHONPATH": str(code)})

    def deploy(self, sender):
        for _ in range(3):
            self.sent.append(f"v{len(self.sent)}")
            with self.running[sender].client() as client:
                client.event("deploy", self.sent[-1].encode(), coalesce=False)

    def stop(self, name):
        agent = self.running[name]
        agent.signal(signal.SIGTERM)
        agent.exit_code()
        return agent

    def posted(self, hook):
        requests = [each for each in self._receiver.requests if each.path == f"/{hook}"]
        return [each.json["text"] for each in requests]

    def check(self):
        all_see_exactly(self.running.values(), dict.fromkeys(NAMES, "alive"))
        until_is("the holders", lambda: holders(self.journal.read_text()), {"db": "n1"})
        until_is("the deploys", lambda: self.posted("deploys"), self.sent)
        until_is("the others", lambda: sorted(self.posted("mixed")), sorted(self.sent))


def test_a_resource_has_one_holder_and_each_event_one_post(agents, receiver, tmp_path):
    site = Site(agents, receiver, tmp_path)
    old_code = last_release_in(tmp_path / "old")
    for name in NAMES:
        agent = site.prepare(name, old_code)
        agents.launch(agent)
        site.running[name] = agent
    site.check()
    site.deploy("n1")
    site.check()

    for name, other in zip(NAMES, ["n2", "n3", "n1"], strict=True):
        old = site.stop(name)
        site.deploy(other)
        new = site.running[name] = site.prepare(name, ROOT)
        new.launch(old.bind, old.rpc_addr)
        new.wait_until_ready()
        site.check()
        site.deploy(name)
        site.check()
