"""Which instances count as present, and for how long after they have vanished."""

import pytest

from serfd.agent.outages.presence import RESTART_TIME
from serfd.agent.outages.rules import Expected, OutageRules
from serfd.agent.view.catalog import Catalog
from serfd.events import Member, Service, Status
from serfd.protocol.serf.missing import Missing
from tests.agent.outages.presence import LIMIT, NODE

LATER, FOR_EVER = RESTART_TIME, 100 * LIMIT


def member(words, status=Status.ALIVE):
    """Return n2 from words such as `rebooting passing critical`: its state, and its instances."""
    tags, unattended = NODE[next((each for each in words if each in NODE), "")]
    healths = [each for each in words if each not in (*NODE, "missing")]
    services = tuple(Service(id=f"w{n}", name="Web", health=it) for n, it in enumerate(healths))
    return Member("n2", bytes(4), 1, tags, status, bytes(6), None, services, unattended)


def present(story, after):
    """Take n2 through its states at the time 0, beside one healthy instance elsewhere."""
    rules, old, missing = OutageRules(Catalog(), grace=0.0), None, []
    other = Member(
        "n1", bytes(4), 1, {}, Status.ALIVE, bytes(6), None, member(["passing"]).services
    )
    rules.recount(Catalog(), [other], 0.0, ["web"])
    for words in map(str.split, story.split(",")):
        new = None if "missing" in words or "left" in words else member(words)
        missing = [Missing(member(words, Status.FAILED), b"", 1, 0.0)] if "missing" in words else []
        if old or new:
            rules.replace(old, new, 0.0)
        old = new
    (shortage,) = rules.verdict(missing, after, LIMIT, Expected({"web": 9})).shortages
    return int(shortage.cause.removeprefix("web has ").split()[0]) - 1


@pytest.mark.parametrize(
    ("story", "counts"),
    [
        ("passing warning maint critical", (3, 3, 3)),
        ("taken-out passing critical", (2, 2, 2)),
        ("overdue passing maint", (1, 1, 1)),
        # An instance vanishes.
        ("passing passing, passing", (2, 1, 1)),
        ("passing, left", (1, 0, 0)),
        ("passing, critical, ", (0, 0, 0)),
        ("passing, , critical", (0, 0, 0)),
        # A deploy replaces it.
        ("passing, maint, ", (1, 1, 0)),
        ("passing, maint, , maint, passing", (1, 1, 1)),
        ("passing, maint, , maint, passing, ", (1, 0, 0)),
        ("passing, maint maint, maint, passing", (1, 1, 1)),
        # The member goes away.
        ("passing, missing passing", (1, 0, 0)),
        ("maint, missing maint", (1, 1, 1)),
        ("rebooting passing, missing rebooting passing", (1, 1, 0)),
        ("rebooting passing, rebooting, missing rebooting, rebooting", (1, 1, 0)),
        ("missing rebooting passing passing", (2, 2, 0)),
        ("taken-out passing, taken-out", (1, 1, 1)),
        ("taken-out passing, taken-out, missing taken-out", (1, 1, 1)),
        ("taken-out passing, taken-out, ", (1, 1, 0)),
        ("taken-out passing, left", (1, 1, 0)),
    ],
)
def test_an_instance_counts_while_it_is_healthy_or_expected_back(story, counts):
    assert tuple(present(story, after) for after in (0.0, LATER, FOR_EVER)) == counts
