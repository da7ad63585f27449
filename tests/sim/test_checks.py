"""The checks: their bounds as numbers, and that each check finds what it is for."""

from random import Random

import pytest

from serfd.config.settings import PROFILES, Config
from serfd.events import Status, UserEvent
from serfd.protocol.effects import Command
from serfd.protocol.wire.envelope import Envelope
from serfd.protocol.wire.packet import PacketCodec
from serfd.protocol.wire.sealing import Keyring
from serfd.protocol.wire.swim_messages import Ping, encode
from serfd.sim import checks
from serfd.sim.process import Happening, IssuedCommand
from tests.sim.clusters import make, usual_detection_bound

LAN = PROFILES["lan"]


# The bounds


@pytest.mark.parametrize(
    ("profile", "members", "score", "seconds"),
    [
        ("lan", 4, 0, 39),
        ("lan", 4, 2, 65),
        ("lan", 100, 0, 255),
        ("local", 10, 0, 45),
        ("wan", 10, 0, 307),
    ],
)
def test_the_detection_bound(profile: str, members: int, score: int, seconds: float) -> None:
    bound = checks.detection_bound(PROFILES[profile], members, score=score)
    assert bound == pytest.approx(seconds)


@pytest.mark.parametrize(("members", "seconds"), [(4, 21.0), (10, 33.4), (100, 39.6)])
def test_the_usual_detection_bound_does_not_grow_with_the_cluster(
    members: int, seconds: float
) -> None:
    assert usual_detection_bound(LAN, members) == pytest.approx(seconds)


@pytest.mark.parametrize(("members", "seconds"), [(1, 30), (32, 30), (33, 60), (64, 60), (65, 90)])
def test_large_clusters_exchange_state_less_often(members: int, seconds: float) -> None:
    assert checks.push_pull_interval(LAN, members) == seconds


def test_convergence_takes_longer_than_its_parts() -> None:
    config = Config()
    bound = checks.convergence_bound(config, 10, score=0)
    assert bound > checks.detection_bound(LAN, 10, score=0) + 3 * config.reconnect_interval
    assert bound < 900


# What they find


def test_accuracy_finds_a_suspicion_where_nothing_was_wrong() -> None:
    fine = Happening(1.0, "n1", "member-join", "n2")
    assert checks.accuracy([fine]) is None
    found = checks.accuracy([fine, Happening(2.0, "n1", "suspects", "n2")])
    assert found == "at 2.000 s n1 suspects n2, though nothing was wrong"
    assert checks.accuracy([Happening(2.0, "n1", "member-failed", "n2")]) is not None


def test_completeness_finds_a_node_that_sees_a_crashed_member_as_alive() -> None:
    cluster = make(3, 1)
    cluster.kill("n1")
    found = checks.completeness(cluster.running, cluster.ended())
    assert found is not None
    assert "for n0 it is still alive" in found
    cluster.run_until(lambda: cluster.statuses("n1") == {Status.FAILED}, cluster.detection_bound)
    assert checks.completeness(cluster.running, cluster.ended()) is None


def test_convergence_finds_tags_that_a_node_does_not_know_yet() -> None:
    cluster = make(3, 1)
    assert cluster.disagreement is None
    cluster.update_tags("n1", {"role": "db"})
    assert cluster.disagreement == "for n0, n1 has the tags {}, but they are {'role': 'db'}"


def test_convergence_finds_a_node_that_has_not_heard_of_a_member() -> None:
    cluster = make(3, 1)
    cluster.start("n9")
    cluster.join("n9", "n1")
    cluster.run(seconds=0.0016)  # n1 has answered, and will gossip the new member next
    assert cluster.disagreement is not None
    assert "does not know" in cluster.disagreement


def test_convergence_finds_an_old_address() -> None:
    cluster = make(3, 1)
    cluster.restart("n1", new_address=True)
    cluster.run(seconds=0.1)
    assert cluster.disagreement is not None
    assert "n1 is at" in cluster.disagreement


@pytest.mark.slow
def test_convergence_finds_a_live_member_seen_as_failed_and_a_crashed_one_seen_as_alive() -> None:
    cluster = make(4, 1)
    with cluster.partition({"n1"}):
        cluster.run_until(
            lambda: cluster.statuses("n1", seen_by="others") == {Status.FAILED}, limit=60
        )
        assert cluster.disagreement is not None
        assert "n1 is failed, but it is alive" in cluster.disagreement
    cluster.run(seconds=70)
    cluster.kill("n2")
    assert cluster.disagreement == "for n0, n2 is alive, but it is gone"


def test_convergence_finds_two_nodes_that_disagree_on_how_a_member_ended() -> None:
    cluster = make(4, 1)
    cluster.kill("n2")
    cluster.run_until(lambda: cluster.statuses("n2") == {Status.FAILED}, limit=60)
    with cluster.partition({"n0"}):
        cluster.force_leave("n1", "n2")
        cluster.run(seconds=1)
    assert cluster.disagreement == "n2 is left for n1, but failed for n0"


def test_nodes_that_cannot_find_each_other_need_not_agree() -> None:
    cluster = make(4, 1, joined=False)
    cluster.join("n1", "n0")
    cluster.join("n3", "n2")
    cluster.run(seconds=1)
    assert cluster.disagreement is None
    cluster.join("n3", "n0")
    cluster.run(seconds=0.002)
    assert cluster.disagreement is not None


def test_a_node_that_still_joins_does_not_agree_yet() -> None:
    cluster = make(2, 1)
    with cluster.partition({"n1"}):
        cluster.restart("n1")
        cluster.run(seconds=5)
    assert cluster.disagreement == "n1 has not joined yet"
    cluster.run(seconds=60)
    assert cluster.disagreement is None


def test_rest_finds_messages_and_suspicions_that_are_left() -> None:
    cluster = make(3, 1)
    cluster.run(seconds=5)
    at_rest = cluster.unrest
    assert at_rest is None
    cluster.update_tags("n1", {"role": "db"})
    assert cluster.unrest == "n1 has 1 messages left in its gossip_queue"
    cluster.run(seconds=5)
    cluster.kill("n1")
    cluster.run_until(lambda: cluster.happened("suspects"), limit=20)
    assert cluster.unrest is not None
    assert "still suspects n1" in cluster.unrest


def test_bounds_finds_a_table_past_its_limit() -> None:
    assert checks.bounds("n1", {"members": (3, 3), "timers": (0, 9)}) is None
    found = checks.bounds("n1", {"members": (3, 3), "timers": (10, 9)})
    assert found == "n1 holds 10 timers, at most 9 are allowed"


def test_every_node_reports_sizes_within_its_limits() -> None:
    process = make(3, 1).processes["n1"]
    assert len(process.node.sizes()) > 10
    assert checks.bounds("n1", process.node.sizes()) is None


def test_packet_secrecy_finds_a_name_in_bytes_that_are_not_encrypted() -> None:
    names = ["member-1", "n2"]
    ping = encode(Ping(1, "member-1", b"\x0a\0\0\1", 7946, "n2"))
    sealed = PacketCodec(Envelope(keyring=Keyring([bytes(16)]), compress=False))
    packed = PacketCodec(Envelope())
    rng = Random(1)

    def seal(codec: PacketCodec, message: bytes) -> bytes:
        return codec.seal([message], crc=False, nonce=lambda: rng.randbytes(12))

    assert checks.packet_secrecy(seal(sealed, ping), names) is None
    assert checks.packet_secrecy(ping, names) is not None
    assert checks.packet_secrecy(seal(packed, encode(Ping(1, "member-1" * 30))), names) is not None
    assert checks.packet_secrecy(b"\xff member-1", names) is not None


def test_encrypted_bytes_that_look_like_an_empty_message_reveal_nothing() -> None:
    assert checks.packet_secrecy(b"\x01\x80" + bytes(40), ["member-1"]) is None


def test_stream_secrecy_requires_encrypted_streams_without_names() -> None:
    assert checks.stream_secrecy(b"\x0a\0\0\0\x05 1234", ["member-1"]) is None
    assert checks.stream_secrecy(b"\x0a\0\0\0\x05 member-1", ["member-1"]) is not None
    assert checks.stream_secrecy(b"\x09\x80", []) is not None


def test_conservation_finds_a_command_that_is_never_finished() -> None:
    cluster = make(2, 1)
    process = cluster.processes["n1"]
    command: Command[None] = Command("test")
    issued = IssuedCommand(process, command, 10.0)
    assert checks.conservation([issued], 20.0, 10.0) is None
    found = checks.conservation([issued], 20.1, 10.0)
    assert found is not None
    assert "test" in found
    cluster.kill("n1")
    assert checks.conservation([issued], 100.0, 10.0) is None


def test_once_finds_a_user_event_that_was_delivered_twice() -> None:
    cluster = make(2, 1)
    process = cluster.processes["n1"]
    event = UserEvent(3, "deploy", b"", coalesce=False)
    process.events.append((5.0, event))
    assert checks.once(process) is None
    process.events.append((6.0, event))
    assert checks.once(process) is not None


def test_endings_finds_a_leave_that_a_node_regards_as_a_failure_and_the_reverse() -> None:
    cluster = make(3, 1)
    cluster.kill("n2")
    cluster.run_until(lambda: cluster.statuses("n2") == {Status.FAILED}, cluster.detection_bound)
    assert checks.endings(cluster.running, cluster.ended()) is None
    cluster.force_leave("n0", "n2")
    cluster.run(seconds=1)
    found = checks.endings(cluster.running, cluster.ended())
    assert found == "for n0, n2 is left, but it is failed"


def test_reports_finds_events_that_are_missing_or_say_nothing_new() -> None:
    cluster = make(3, 1)
    process = cluster.processes["n1"]
    assert checks.reports(process) is None
    (at, last) = process.events.pop()
    found = checks.reports(process)
    assert found is not None
    assert "by its last event it is none" in found
    process.events += [(at, last), (at, last)]
    found = checks.reports(process)
    assert found is not None
    assert "reported member-join" in found


def test_undelivered_finds_events_that_only_some_got_and_invented_ones() -> None:
    cluster = make(3, 1)
    cluster.run(seconds=1)
    sent = {"deploy": cluster.now}
    cluster.user_event("n0", "deploy")
    cluster.pass_time(0.0)
    assert checks.undelivered({}, cluster.running) == "nobody sent the event 'deploy'"
    found = checks.undelivered(sent, cluster.running)
    assert found is not None
    assert found.startswith("n1 has not delivered 'deploy'")
    cluster.run(seconds=1)
    assert checks.undelivered(sent, cluster.running) is None
