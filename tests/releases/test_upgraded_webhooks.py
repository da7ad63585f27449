"""Three real daemons with plain tables are upgraded from the last release."""

import signal
from collections import Counter

import pytest

from tests.end_to_end.processes import agents, all_see_exactly, until, until_is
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


def start_with(agents, folder, name, code, tables):
    config = {"state_dir": str(folder / name), "plugins": tables}
    agent = agents.prepare("serfd", name, config=config, env={"PYTHONPATH": str(code)})
    agents.launch(agent)
    return agent


@pytest.mark.parametrize("old", ["n1", "n2"])
def test_beside_the_last_release_a_dead_host_is_posted_and_paged_once(
    agents, receiver, tmp_path, old
):
    table = {"plugin": "webhook", "url": f"http://{receiver.address}/", "once": True}
    tables = {
        "pages": table | {"events": ["problems"]},
        "events": table | {"events": ["member-failed"]},
    }
    codes = dict.fromkeys(["n1", "n2", "n3", "n4"], ROOT) | {old: last_release_in(tmp_path / "old")}
    # The hosts that die do not report, since a reporter that dies just after a post repeats it.
    running = [
        start_with(agents, tmp_path, name, code, tables if name in ("n1", "n2") else {})
        for name, code in codes.items()
    ]
    for agent in running[1:]:
        agent.join(running[0])
    all_see_exactly(running, dict.fromkeys(codes, "alive"))

    def told():
        posts = [request.json for request in receiver.requests]
        pages = (it for post in posts for it in post.get("problems", ()) if it["kind"] == "member")
        failures = (it for post in posts for it in post.get("members", ()))
        return Counter(f"{it['state']} {it['subject']}" for it in pages) + Counter(
            f"failed {it['name']}" for it in failures
        )

    # The wait for the second page is also the time in which the first could be repeated.
    running[2].kill()
    until("n3 is paged for", lambda: told()["firing n3"])
    running[3].kill()
    until_is("the posts", told, Counter(["firing n3", "failed n3", "firing n4", "failed n4"]))


def test_posts_that_the_last_release_has_stored_arrive_after_the_upgrade(
    agents, receiver, tmp_path
):
    table = {"plugin": "webhook", "url": f"http://{receiver.address}/", "once": True}
    table |= {"durable": True, "hook_timeout": "10m", "in_order": False}
    tables = {"posts": table | {"events": ["user:deploy", "member-leave"]}}
    receiver.answer = (503, {"Retry-After": "300"})
    old = start_with(agents, tmp_path, "n1", last_release_in(tmp_path / "old"), tables)
    other = start_with(agents, tmp_path, "n2", ROOT, {})
    other.join(old)
    with other.client() as client:
        client.event("deploy", b"v1", coalesce=False)
        until("the post is refused", lambda: receiver.requests)
        client.leave()
    all_see_exactly([old], {"n1": "alive", "n2": "left"})
    old.signal(signal.SIGTERM)
    old.exit_code()
    receiver.posts()
    receiver.answer = (200, {})
    new = agents.prepare(
        "serfd", "n1", config={"state_dir": str(tmp_path / "n1"), "plugins": tables}
    )
    agents.launch(new)
    until_is(
        "the posts",
        lambda: [it.json["event"] for it in receiver.requests],
        ["user", "member-leave"],
    )
