"""`serfctl members`, `join`, `force-leave`, `reachability`, `rtt`."""

import json
import threading

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from serfd.client import values
from serfd.protocol.serf.coordinates import Coordinate
from serfd.protocol.serf.coordinates import distance as distance_of_agent
from tests.ctl.runs import done, member_map, record, recorded
from tests.fake_agent import HELLO, RecordedAgent, reply


def pinged(run, *senders, argv=()):
    members = [member_map("n1"), member_map("n2"), member_map("n3", Status="failed")]
    answers = reply(2, "", {"Members": members}) + reply(3)
    answers += b"".join(record(3, sender) for sender in senders) + done(3)
    with RecordedAgent(HELLO + answers) as agent:
        return run("reachability", *argv, "-rpc-addr", agent.address)


def test_reachability_succeeds_if_all_live_members_answer(run):
    code, out, err = pinged(run, "n2", "n1", argv=["-verbose"])
    assert (code, err) == (0, "")
    lines = out.splitlines()
    assert lines[:4] == [
        "Total members: 3, live members: 2", "Starting reachability test...",
        "\tAck from 'n2'", "\tAck from 'n1'",
    ]  # fmt: skip
    assert lines[4].startswith("Query time: 0.")
    assert ", time to last response: 0." in lines[4]
    assert lines[5] == "Successfully contacted all live nodes"


@pytest.mark.parametrize(
    ("senders", "message"),
    [
        (
            ["n2"],
            "Received less acks than live nodes! Missing acks from:\n\tn1\nThis could mean Serf "
            "gossip packets are being lost due to a misconfiguration or network issue.\n\n"
            "Troubleshooting tips:\n* ",
        ),
        (
            ["n1", "n2", "n3"],
            "Received more acks than live nodes! Acks from non-live nodes:\n\tn3\nThis could mean "
            "Serf is detecting false-failures due to a misconfiguration or network issue.\n\n"
            "Troubleshooting tips:\n* ",
        ),
        (
            ["n1", "n1", "n2"],
            "Duplicate response from 'n1'\nDuplicate responses means there is a "
            "misconfiguration. Verify that node names are unique.\n",
        ),
    ],
)
def test_members_that_do_not_answer_as_expected_are_named(run, senders, message):
    code, out, err = pinged(run, *senders)
    assert (code, out.count("\n")) == (1, 2)
    assert err.startswith(message)
    code, out, _ = pinged(run, *senders, argv=["-format=json"])
    assert code == 1
    found = json.loads(out)
    assert found.pop("seconds") >= found.pop("seconds_to_last") >= 0
    assert found == {
        "members": 3,
        "live": 2,
        "acks": sorted(set(senders)),
        "missing": sorted({"n1", "n2"} - set(senders)),
        "unexpected": sorted(set(senders) - {"n1", "n2"}),
        "duplicates": ["n1"] if senders.count("n1") > 1 else [],
    }


def test_rtt_defaults_to_the_agents_own_node(run):
    place = {"Vec": [0.0] * 8, "Height": 1e-3, "Adjustment": 0.0, "Error": 0.1}
    answers = reply(2, "", {"agent": {"name": "n\n1"}})
    answers += reply(3, "", {"Coord": place, "Ok": True}) * 1
    answers += reply(4, "", {"Coord": {**place, "Vec": [3e-3, 4e-3] + 6 * [0.0]}, "Ok": True})
    for argv, printed in (
        ([], "Estimated n2 <-> n\\n1 rtt: 7.000 ms\n"),
        (
            ["-format", "json"],
            '{\n  "nodes": [\n    "n2",\n    "n\\n1"\n  ],\n  "rtt_ms": 7.0\n}\n',
        ),
    ):
        with RecordedAgent(HELLO + answers) as agent:
            assert run("rtt", "n2", *argv, "-rpc-addr", agent.address) == (0, printed, "")
        assert b"\xa4Node\xa2n2" in agent.received
        assert b"\xa4Node\xa3n\n1" in agent.received


@pytest.mark.parametrize("vec", [[float("nan")], [float("inf")], None, [0.0, 0.0], "x"])
def test_an_invalid_coordinate_is_an_error(run, vec):
    place = {"Vec": [0.0], "Height": 0.0, "Adjustment": 0.0, "Error": 0.1}
    answers = reply(2, "", {"Coord": place, "Ok": True})
    answers += reply(3, "", {"Coord": {**place, "Vec": vec}, "Ok": True})
    with RecordedAgent(HELLO + answers) as agent:
        code, _, err = run("rtt", "a", "b", "-rpc-addr", agent.address)
    assert code == 1
    assert err.startswith("Error querying agent: the agent's answer is not in Serf's format: ")


def test_a_join_can_be_printed_as_json(run):
    with recorded("go-join") as agent:
        found = run("join", "127.0.0.1:17002", "-format=json", "-rpc-addr", agent.address)
    assert found == (0, '{\n  "contacted": 1\n}\n', "")


def forced(run, name, *options):
    """Return the exit status, stdout and stderr, and what the agent was asked to do."""
    members = [member_map("web1"), member_map("web2", Status="failed")]
    with RecordedAgent(HELLO + reply(2, "", {"Members": members}) + reply(3)) as agent:
        found = run("force-leave", *options, "-rpc-addr", agent.address, name)
    return found, agent.received.partition(b"force-leave")[2]


def test_force_leave_prints_nothing(run):
    found, asked = forced(run, "web2", "-prune")
    assert found == (0, "", "")
    assert asked == b"\xa3Seq\x03\x82\xa4Node\xa4web2\xa5Prune\xc3"


@pytest.mark.parametrize(
    ("name", "hint"), [("wbe2", "; did you mean web2?"), ("nosuch", ""), ("\x1b", "")]
)
def test_force_leave_of_an_unknown_name_warns_and_succeeds(run, name, hint):
    (code, out, err), asked = forced(run, name)
    shown = name.replace("\x1b", "\\x1b")
    assert (code, out) == (0, "")
    assert err == f"serfctl force-leave: no member has the name {shown}{hint}\n"
    assert asked


@pytest.mark.parametrize(("name", "known"), [("web2", True), ("nosuch", False)])
def test_force_leave_reports_in_json_whether_the_member_is_known(run, name, known):
    (code, out, _), _ = forced(run, name, "-format=json")
    assert (code, json.loads(out)) == (0, {"name": name, "prune": False, "known": known})


def test_a_join_has_more_time_than_other_commands(run):
    with RecordedAgent(HELLO + reply(2, "", {"Num": 1})) as agent:
        agent.released.clear()
        later = threading.Timer(0.2, agent.released.set)
        later.start()
        code, out, _ = run("join", "10.0.0.1", "-rpc-timeout=50ms", "-rpc-addr", agent.address)
        later.join()
    assert (code, out) == (0, "Successfully joined cluster by contacting 1 nodes.\n")


def test_a_join_of_too_many_addresses_is_refused_before_it_is_sent(run):
    addresses = [f"10.0.{n >> 8}.{n & 255}" for n in range(1025)]
    assert run("join", "-rpc-addr=127.0.0.1:1", *addresses) == (
        1,
        "",
        "1025 addresses to join: an agent accepts at most 1024. One that answers is enough.\n",
    )
    code, _, err = run("join", "-rpc-addr=127.0.0.1:1", *addresses[1:])
    assert code == 1
    assert err.startswith("Error connecting to Serf agent: ")


COORDINATES = st.builds(
    Coordinate,
    st.lists(st.floats(-1e3, 1e3), min_size=8, max_size=8).map(tuple),
    st.just(1.0),
    st.floats(-1e3, 1e3),
    st.floats(1e-5, 1e3),
)


@given(COORDINATES, COORDINATES)
@example(Coordinate((1.2, 3.5), 1.0, 0.0, 1.0), Coordinate((0.0, 0.0), 1.0, 0.0, 1.0))
def test_the_distance_is_the_same_as_the_agents(a, b):
    def as_sent(place):
        return values.Coordinate(
            {
                "Vec": list(place.vec),
                "Height": place.height,
                "Adjustment": place.adjustment,
                "Error": place.error,
            }
        )

    assert as_sent(a).distance(as_sent(b)) == distance_of_agent(a, b)
