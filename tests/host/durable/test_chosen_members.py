"""Events for chosen members across restarts and reboots."""

import msgpack
import pytest

from serfd.client.envelopes import envelope
from serfd.events import UserEvent
from serfd.host.durable.journal_file import decode, encode
from tests.host.durable.test_default_delivery import failed, kill, reboot, restart, send, start
from tests.host.snapshots import snapshots

__all__ = ["reboot", "snapshots", "start"]

pytestmark = pytest.mark.usefixtures("snapshots")
WEB = envelope("deploy", None, {"role": "web"})


def send_to(op, node, payload, *, coalesce=False):
    name = envelope(payload, [node], None)
    op.cluster.simulation.user_event("n2", name, payload.encode(), coalesce=coalesce)
    op.wait()


@pytest.mark.parametrize("reboots", [False, True])
def test_a_missed_event_runs_or_is_listed_only_where_it_was_chosen(start, reboot, reboots):
    op = start()
    kill(op)
    send_to(op, "n1", "mine")
    send_to(op, "n2", "theirs")
    op.wait(5)
    if reboots:
        reboot()
    restart(op)
    assert (op.done, failed(op)) == (([], ["mine"]) if reboots else (["mine"], []))


def test_a_stored_event_runs_once_although_the_member_has_lost_the_tag(start):
    op = start()
    op.cluster.update_tags("n1", role="web")
    op.slow = {"running"}
    send(op, "running")
    op.cluster.simulation.user_event("n2", WEB, b"v1")
    op.wait(2)
    kill(op)
    op.slow.clear()
    restart(op)
    assert ("role" in op.cluster.member("n1").tags, op.done.count("v1")) == (False, 1)


def test_no_replay_revives_an_event_that_the_member_has_declined(start):
    op = start()
    op.cluster.simulation.user_event("n2", WEB, b"v1")
    op.wait(2)
    kill(op)
    op.cluster.simulation.user_event("n2", WEB, b"v2")
    op.wait(5)
    op.cluster.restart("n1", tags={"role": "web"})
    op.wait(3)
    assert [what for what in op.done if what != "service"] == ["v2"]


def test_the_journal_keeps_the_envelope_and_opens_none_that_was_stored_as_a_name():
    chosen = UserEvent(7, "deploy", b"v1", coalesce=False, envelope=WEB)
    assert decode(encode(chosen)) == chosen
    unchecked = decode(msgpack.packb(["user", 7, WEB, b"v1", False]))
    assert (unchecked.name, unchecked.envelope) == (WEB, "")
    with pytest.raises(ValueError, match="version 2, expected 1"):
        decode(msgpack.packb(["chosen", 2, 7, "deploy", b"v1", False, WEB]))
