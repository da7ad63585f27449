"""Beside Serf agents, a leave stays a leave, and a pruned host is listed again when it returns."""

import pytest

from tests.end_to_end.processes import all_see, until
from tests.programs import require

pytestmark = pytest.mark.interop

BOTH_KINDS = pytest.mark.parametrize("kind", ["serf", "serfd"])


def is_unlisted(name, observers):
    return all(name not in observer.statuses() for observer in observers)


@BOTH_KINDS
def test_a_handler_that_sets_a_tag_during_the_leave_revives_nobody(agents, tmp_path, kind):
    script = tmp_path / "tag.sh"
    handler = f"-event-handler=member-leave=sh {script}"
    kinds = {"s1": "serf", "d1": "serfd", "leaver": kind}
    *others, leaver = agents.cluster(kinds, options_of={"leaver": [handler]}).values()
    ran = tmp_path / "ran"
    tags = f"{require('serf')} tags -rpc-addr={leaver.rpc_addr} -set seen=leave"
    script.write_text(f"touch {ran}; {tags}\n")
    with leaver.client() as client:
        client.leave()
    leaver.exit_code()
    until("the handler has run", ran.exists)
    all_see(others, leaver="left")
    for agent in others:
        assert agent.log().count("EventMemberJoin: leaver") == 1


@BOTH_KINDS
def test_serfd_lists_a_host_again_that_was_pruned_before_its_death_was_noticed(agents, kind):
    # With this profile, a failure takes half a minute. Serf itself loses such a host for good.
    kinds = {"s1": "serf", "d1": "serfd", "host": kind}
    serf, serfd, host = agents.cluster(kinds, "-profile=wan").values()
    host.kill()
    with serfd.client() as client:
        client.force_leave("host", prune=True)
    until("it is pruned", lambda: is_unlisted("host", [serf, serfd]))
    assert "EventMemberLeave: host" not in serfd.log()
    host.restart()
    host.join(serfd)
    all_see([serfd], host="alive")


def test_a_failed_host_that_was_pruned_twice_returns_alive_through_its_snapshot(agents, tmp_path):
    snapshot = tmp_path / "snapshot"
    kinds = {"s1": "serf", "d1": "serfd", "host": "serfd"}
    options = {"host": [f"-snapshot={snapshot}"]}
    *others, host = agents.cluster(kinds, options_of=options).values()
    until("the snapshot has a member", lambda: "alive: s1" in snapshot.read_text())
    host.kill()
    all_see(others, host="failed")
    for operator in others:
        with operator.client() as client:
            client.force_leave("host", prune=True)
        until("it is pruned", lambda: is_unlisted("host", others))
    host.restart()
    all_see(others, host="alive")
