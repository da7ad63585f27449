"""Real daemons with only the required keys, on hosts with a faulty disk or network."""

import signal

import pytest

from tests.end_to_end.hosts import switch
from tests.end_to_end.processes import LOCAL, SERFD, all_see_exactly, until, until_is
from tests.plugins.webhook.receivers import Receiver

__all__ = ["switch"]
pytestmark = [pytest.mark.daemon, pytest.mark.long]

RECEIVER = "10.9.0.3"


@pytest.fixture
def start(agents, switch, tmp_path):
    """Return a function that starts the daemon of the first or the second host."""

    def start_on(number, **plugins):
        name = f"n{number}"
        config = {"state_dir": str(tmp_path / name), "plugins": plugins}
        if number > 1:
            config |= {"retry_join": ["10.9.0.1"], "retry_interval": "1s"}
        command = [*switch.hosts[number - 1].prefix, SERFD]
        agent = agents.prepare("serfd", name, LOCAL, config=config, command=command)
        agent.launch(f"10.9.0.{number}:7946", f"unix:{tmp_path}/{name}.sock")
        agent.wait_until_ready()
        return agent

    return start_on


@pytest.fixture
def receiver(switch):
    """A receiver on the third host."""
    with switch.hosts[2].call(Receiver, RECEIVER) as server:
        server.plug_in()
        yield server
        server.stop()


def webhook(receiver, **settings):
    return {"url": f"http://{receiver.address}/", "events": ["user:deploy"], **settings}


def deploy(agent, *versions):
    with agent.client() as client:
        for version in versions:
            client.event("deploy", version.encode(), coalesce=False)


def posts(receiver):
    return [(request.json["text"], request.json["node"]) for request in receiver.requests]


def stop(agent):
    agent.signal(signal.SIGTERM)
    agent.exit_code()


def test_a_webhook_posts_although_its_disk_has_become_read_only(start, switch, receiver, tmp_path):
    host, state = switch.hosts[0], tmp_path / "n1"
    state.mkdir()
    host.run("mount", "-t", "tmpfs", "-o", "mode=700", "none", str(state))
    agent = start(1, webhook=webhook(receiver))
    deploy(agent, "v1")
    until_is("the posts", lambda: posts(receiver), [("v1", "n1")])
    stop(agent)

    host.run("mount", "-o", "remount,ro", str(state))
    agent = start(1, webhook=webhook(receiver))
    deploy(agent, "v2")
    until_is("the posts", lambda: posts(receiver), [("v1", "n1"), ("v2", "n1")])
    agent.wait_for_log("Read-only file system")


def test_with_once_a_member_without_a_route_leaves_its_posts_to_another(start, switch, receiver):
    switch.hosts[0].ip(f"route add unreachable {RECEIVER}/32")
    first, second = (start(number, webhook=webhook(receiver, once=True)) for number in (1, 2))
    all_see_exactly([first, second], {"n1": "alive", "n2": "alive"})
    expected = []

    def tries_three_events():
        versions = [f"v{len(expected) + number}" for number in (1, 2, 3)]
        deploy(first, *versions)
        expected.extend((version, "n2") for version in versions)
        until_is("the posts", lambda: posts(receiver), expected, limit=120)
        return "No route to host" in first.log()

    # On a busy machine, n2 may claim all three before n1 claims one.
    until("n1 has tried a post", tries_three_events, limit=240)


def test_the_first_host_starts_no_second_copy_after_its_restart(start, switch, tmp_path):
    def owner(name):
        gained = f"echo {name} >> {starts}"
        db = {"gained": gained, "lost": "true", "prefer": ["n2"], "settle": "1s"}
        return {"things": {"db": db}}

    starts = tmp_path / "starts"
    starts.touch()
    first = start(1, owner=owner("n1"))  # it has no list of members to join
    second = start(2, owner=owner("n2"))
    until("n2 holds", lambda: starts.read_text().endswith("n2\n"))
    before = starts.read_text()
    stop(first)
    until_is("the members", second.statuses, {"n1": "failed", "n2": "alive"})

    # Otherwise n2 might find n1 before that could start anything.
    switch.part(1)
    first = start(1, owner=owner("n1"))
    first.wait_for_log("n1 has not met its cluster since it started")
    switch.heal(1)
    all_see_exactly([first, second], {"n1": "alive", "n2": "alive"})
    assert starts.read_text() == before
