"""Encrypted and compressed gossip between Serf and serfd."""

import base64
import json

import pytest

from serfd.client.errors import RpcError
from tests.end_to_end.processes import Kind, all_see_exactly, all_see_tags

pytestmark = pytest.mark.interop

FOUR: dict[str, Kind] = {"s1": "serf", "d1": "serfd", "s2": "serf", "d2": "serfd"}
OTHER = {"serf": "serfd", "serfd": "serf"}


def key(size: int, byte: int = 7) -> str:
    return base64.b64encode(bytes([byte]) * size).decode()


@pytest.mark.parametrize("size", [16, 32])
def test_a_cluster_with_a_key_works_like_one_without(agents, size):
    four = agents.cluster(FOUR, f"-encrypt={key(size)}", "-tag=dc=east")
    for name in ("s2", "d2"):
        with four[name].client() as client:
            client.tags({"role": f"of {name}"})
        all_see_tags(four.values(), name, {"dc": "east", "role": f"of {name}"})
    views = [agent.members() for agent in four.values()]
    assert views == [views[0]] * 4
    # The key was on the command line, but must not appear in a log.
    assert key(size) not in four["d1"].log() + four["d2"].log()


@pytest.mark.parametrize("joining", ["serf", "serfd"])
@pytest.mark.parametrize(
    ("size", "peer_size"),
    [(32, 16), (32, 0), (0, 32)],
    ids=["another key", "only the joining agent", "only the peer"],
)
def test_an_agent_without_the_clusters_key_cannot_join(agents, joining, size, peer_size):
    def start(kind, name, size):
        return agents.start(kind, name, *([f"-encrypt={key(size, size)}"] if size else []))

    outside = start(joining, "outside", size)
    inside = start(OTHER[joining], "inside", peer_size)
    with outside.client() as client, pytest.raises(RpcError, match="1 error occurred:"):
        client.join([inside.bind])
    with inside.client() as client, pytest.raises(RpcError, match="1 error occurred:"):
        client.join([outside.bind])
    all_see_exactly([outside], {"outside": "alive"})
    all_see_exactly([inside], {"inside": "alive"})


def test_the_first_agent_to_get_a_key_stays_a_member_of_its_unencrypted_cluster(agents):
    # The first step towards encryption of a live cluster: the agent has the key, but neither sends
    # nor requires encrypted messages. Serf cannot take the next steps: it lacks these settings.
    lenient = {"encrypt_verify_incoming": False, "encrypt_verify_outgoing": False}
    kinds: dict[str, Kind] = {"s1": "serf", "s2": "serf", "d1": "serfd"}
    options_of = {"d1": [f"-encrypt={key(32)}"]}
    three = agents.cluster(kinds, configs={"serfd": lenient}, options_of=options_of)
    for name in three:
        with three[name].client() as client:
            client.tags({"role": f"of {name}"})
        all_see_tags(three.values(), name, {"role": f"of {name}"})
    stats = three["d1"].stats()["serf"]
    assert (stats["encrypted"], stats["dropped_input"]) == ("true", "0")


def test_an_agent_that_missed_a_change_of_the_key_joins_with_another_of_its_keys(agents, tmp_path):
    ring = tmp_path / "keys.json"
    ring.write_text(json.dumps([key(16), key(24), key(32)]))
    two = agents.cluster({"s1": "serf", "s2": "serf"}, f"-encrypt={key(32)}")
    away = agents.start("serfd", "d1", f"-keyring-file={ring}")
    away.join(two["s1"])
    all_see_exactly([*two.values(), away], dict.fromkeys(["s1", "s2", "d1"], "alive"))
    # The agent uses their key from now on, also after a restart.
    assert json.loads(ring.read_text()) == [key(32), key(16), key(24)]
    with away.client() as client:
        client.tags({"role": "back"})
    all_see_tags(two.values(), "d1", {"role": "back"})


@pytest.mark.parametrize("without", [(), ("serf",), ("serfd",), ("serf", "serfd")])
def test_each_sender_decides_whether_it_compresses(agents, without):
    # Repetitive enough that compression makes both packets and streams shorter.
    tag = "-tag=note=" + "all work and no play " * 12
    options_of = {name: ["-disable-compression"] for name, kind in FOUR.items() if kind in without}
    four = agents.cluster(FOUR, tag, options_of=options_of)
    views = [agent.members() for agent in four.values()]
    assert views == [views[0]] * 4
    for agent in (four["d1"], four["d2"]):
        assert agent.stats()["serf"]["dropped_input"] == "0"
