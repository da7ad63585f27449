"""Each member decides whether a user event for chosen members is for it."""

import pytest

from serfd.base.errors import CommandError
from serfd.client.envelopes import envelope
from serfd.hooks import hookimpl
from serfd.protocol.serf.recent_ring import RING_SIZE

WEB = {"role": "web"}


@pytest.fixture
def cluster(serf_cluster):
    cluster = serf_cluster(3)
    cluster.update_tags("n1", role="web", rack="a")
    cluster.update_tags("n2", role="web", rack="b")
    cluster.update_tags("n3", role="webdb", rack="b")
    return cluster


def heard(cluster):
    """Return each member's events as `n1:deploy:v1`."""
    return [
        f"{name}:{event.name}:{event.payload.decode()}"
        for name in cluster.names
        for event in cluster.user_events(name)
    ]


@pytest.mark.parametrize(
    ("choice", "members"),
    [
        ({}, "n1 n2 n3"),
        ({"tags": WEB}, "n1 n2"),
        ({"tags": {"role": "db|webd."}}, "n3"),
        ({"nodes": ["n1", "n3"]}, "n1 n3"),
        ({"tags": {"role": "web", "rack": "b"}}, "n2"),
        ({"nodes": ["n1", "n2"], "tags": {"rack": "a"}}, "n1"),
    ],
)
def test_only_the_chosen_members_get_the_event_under_its_plain_name(cluster, choice, members):
    cluster.user_event("deploy", "v1", source="n3", **choice)
    assert heard(cluster) == [f"{name}:deploy:v1" for name in members.split()]


@pytest.mark.parametrize("own_process", [False, True])
def test_a_plugin_sends_to_chosen_members_and_learns_of_a_mistyped_choice(cluster, own_process):
    class Relay:
        @hookimpl
        async def user_event(self, agent, event):
            if event.name == "relay":
                try:
                    await agent.user_event("deploy", b"v1", nodes=[event.payload.decode()])
                except CommandError as error:
                    agent.logger.info("refused: %s", error)

    cluster.load(Relay, own_process=own_process)
    cluster.user_event("relay", "n3", nodes=["n1"])
    cluster.user_event("relay", "n9", nodes=["n1"])
    assert heard(cluster) == ["n1:relay:n3", "n1:relay:n9", "n3:deploy:v1"]
    assert "refused: there is no member 'n9'" in cluster.log


@pytest.mark.parametrize(
    ("choice", "why"),
    [
        ({"tags": {"role": "wbe"}}, "no member matches"),
        ({"tags": {"canary": ".*"}}, "also chooses the members without that tag"),
        ({"tags": {"role": "web*"}}, "only repeats the character before it"),
        ({"nodes": ["n1", "m2"]}, "there is no member 'm2'"),
        ({"tags": {"role": "("}}, "invalid choice"),
        ({"tags": dict.fromkeys("abcdefghi", ".*")}, "9 tags, at most 8"),
        ({"tags": {"role": "web|" + "x" * 500}}, "exceeds configured limit"),
    ],
)
def test_a_choice_that_cannot_work_is_refused(cluster, choice, why):
    with pytest.raises(CommandError, match=why):
        cluster.user_event("deploy", "v1", **choice)
    assert heard(cluster) == []


@pytest.mark.parametrize(
    "content",
    ["", "deploy", '["deploy",[],{}]', '["deploy",["n1"],{"a":"("}]', '["deploy",["n1"],{},1]',
     '["deploy",["n1"],{"a":null}]', '["\udcff",["n1"],{}]', "[" * 400],
)  # fmt: skip
def test_an_unreadable_choice_means_nobody(cluster, content):
    cluster.simulation.user_event("n1", f"_serfd:{content}", b"v1")
    cluster.user_event("next", "v2", nodes=["n2"])
    assert heard(cluster) == ["n2:next:v2"]


def test_an_event_replaces_only_one_with_the_same_choice(cluster):
    for payload, nodes in (b"v1", ["n1", "n2"]), (b"v2", ["n2"]), (b"v3", ["n2"]), (b"v4", ["n3"]):
        cluster.simulation.user_event("n1", envelope("deploy", nodes, None), payload, coalesce=True)
    cluster.run(5)
    assert heard(cluster) == ["n1:deploy:v1", "n2:deploy:v1", "n2:deploy:v3", "n3:deploy:v4"]


def test_a_member_decides_when_the_event_arrives_and_not_after_coalescing(cluster):
    cluster.simulation.user_event("n1", envelope("deploy", None, WEB), b"v1", coalesce=True)
    cluster.simulation.pass_time(0.5)
    cluster.simulation.update_tags("n2", {"role": "db"})
    cluster.simulation.update_tags("n3", WEB)
    cluster.run(5)
    assert heard(cluster) == ["n1:deploy:v1", "n2:deploy:v1"]


def test_the_budget_has_room_for_a_replay_but_ends_a_flood_of_costly_patterns(serf_cluster):
    cluster = serf_cluster(1)
    cluster.update_tags("n1", role="web")

    def send(name, pattern):
        cluster.simulation.user_event("n1", envelope(name, None, {"role": pattern}))

    for number in range(RING_SIZE):
        send("usual", f"web|db-{number}.*")
    for number in range(200):
        send("costly", f"web|{number}x{{400}}")
    send("word", "web")
    cluster.run(1)
    names = [event.name for event in cluster.user_events("n1")]
    assert (names.count("usual"), names.count("word")) == (RING_SIZE, 1)
    assert names.count("costly") < 50
