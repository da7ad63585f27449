import pytest

from serfd.client.roster import Roster
from serfd.client.values import Member, MemberEvent
from serfd.events import SERVICES_TAG
from tests.fake_agent import member


def event(kind: str, *members: dict[str, object]) -> MemberEvent:
    return MemberEvent({"Event": kind, "Members": members})


def test_events_change_the_list_only_if_they_concern_it() -> None:
    roster = Roster(tags={"role": "web"}, status="alive")
    assert roster.replace([Member(member("n1", role="web")), Member(member("n2", role="db"))])
    assert set(roster.members) == {"n1"}
    assert not roster.replace([Member(member("n1", role="web"))])
    for change, has_changed, names in (
        (event("member-join", member("n3", role="db")), False, {"n1"}),
        (event("member-join", member("n1", role="web")), False, {"n1"}),
        (event("member-update", member("n2", role="web")), True, {"n1", "n2"}),
        (event("member-update", member("n2", role="web", zone="a")), True, {"n1", "n2"}),
        (event("member-leave", member("n2", "left", role="web")), True, {"n1"}),
        (event("member-reap", member("n1", role="web")), True, set()),
        (event("member-reap", member("n1", role="web")), False, set()),
    ):
        before = roster.members
        copy = dict(before)
        assert roster.apply(change) is has_changed, change
        assert set(roster.members) == names
        assert before == copy


@pytest.mark.parametrize(
    ("pattern", "found"),
    [
        ("n1", {"n1"}),
        ("n", set()),
        ("n.*", {"n1", "n12"}),
        ("n1|n12", {"n1", "n12"}),
        ("n1|2", {"n1"}),
    ],
)
def test_patterns_are_for_the_complete_value(pattern: str, found: set[str]) -> None:
    roster = Roster(name=pattern)
    roster.replace([Member(member("n1")), Member(member("n12"))])
    assert set(roster.members) == found


def test_an_invalid_pattern_is_named() -> None:
    with pytest.raises(ValueError, match=r"tag role: '\(' is not a regular expression: "):
        Roster(tags={"role": "("})


@pytest.mark.parametrize("kind", ["member-update", "member-join"])
def test_an_event_that_only_brings_the_services_of_a_member_is_a_change(kind: str) -> None:
    offering = member("n1", role="web", **{SERVICES_TAG: "digest"})
    plain, unlisted = member("n2", role="web"), member("n3", **{SERVICES_TAG: "digest"})
    roster = Roster(tags={"role": "web"})
    roster.replace(map(Member, (offering, plain, unlisted)))
    assert roster.apply(event(kind, offering))
    assert not roster.apply(event(kind, plain, unlisted))


def test_services_may_have_arrived_while_events_were_missed() -> None:
    members = [Member(member("n1", **{SERVICES_TAG: "digest"}))]
    roster = Roster()
    roster.replace(members)
    assert roster.replace(members)
