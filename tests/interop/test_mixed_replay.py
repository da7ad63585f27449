"""Replay of earlier events on a join, between Serf and serfd."""

import pytest

from tests.end_to_end.processes import SERFCTL, Records, run

pytestmark = pytest.mark.interop

OTHER = {"serf": "serfd", "serfd": "serf"}


@pytest.mark.parametrize("tool", ["serf", SERFCTL], ids=["serf", "serfctl"])
@pytest.mark.parametrize("kind", ["serf", "serfd"])
def test_a_joining_agent_receives_earlier_events_only_with_replay(agents, kind, tool):
    agents.state_for = "all"
    old = agents.start(OTHER[kind], "old")
    with old.client() as client:
        for payload in (b"v1", b"v2"):
            client.event("before", payload, coalesce=False)
    replayed = {}
    for name, options in (("with", ["-replay"]), ("without", [])):
        agent = agents.start(kind, name)
        records = Records(agent)
        joined = run(tool, "join", f"-rpc-addr={agent.rpc_addr}", *options, old.bind)
        assert joined.returncode == 0
        with old.client() as client:
            client.event("after", name.encode(), coalesce=False)
        records.wait("the event after the join", lambda record: record.get("Name") == "after")
        replayed[name] = [
            (record["LTime"], bytes(record["Payload"]), record["Coalesce"])
            for record in records.received
            if record.get("Name") == "before"
        ]
    assert replayed == {"with": [(1, b"v1", False), (2, b"v2", False)], "without": []}
