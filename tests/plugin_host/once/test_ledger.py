"""The messages of `once`, and the decisions in races that a cluster seldom shows."""

from hashlib import sha256

import msgpack
import pytest

from serfd.agent.asking import pack, unpack
from serfd.events import Member, MemberEvent, MemberEventKind, Status, UserEvent
from serfd.plugin_host.once.change_history import user_item
from serfd.plugin_host.once.ledger import Ledger, Position
from serfd.plugin_host.once.messages import (
    CALLER_MAX,
    ITEMS_MAX,
    NUMBER_MAX,
    ItemAnswer,
    ItemQuestion,
    OnceAnswer,
    OnceQuestion,
    Purpose,
)
from serfd.plugin_host.once.peers import SILENCES_MAX

HASH = bytes(12)


def see(ledger, kind, now, **tags):
    member = Member("n9", bytes([10, 0, 0, 9]), 7946, tags, Status.ALIVE, bytes(6), since=1.0)
    event = MemberEvent(MemberEventKind(f"member-{kind}"), (member,))
    ledger.history.saw(event, now, may_be_cut_off=False)
    return event


def claim(ledger, kind, now, **tags):
    return ledger.begin(Purpose.CLAIM, see(ledger, kind, now, **tags), now)


def call(ledger, poll, now):
    ledger.called(poll, poll.items, date=now)
    poll.is_over = True


def ask(asker, poll, other, now, *waiting, **position):
    question = asker.question(poll, poll.items, now)
    answer = other.answer(asker._own_name, question, Position(lambda: waiting, **position), now)
    asker.answered(poll, other._own_name, poll.items, answer, now)


@pytest.fixture
def n1():
    return Ledger("n1", 0)


@pytest.fixture
def n2():
    return Ledger("n2", 0)


def test_of_two_that_claim_together_the_lower_name_calls(n1, n2):
    first, second = claim(n1, "failed", 10), claim(n2, "failed", 10)
    ask(n1, first, n2, 10)
    assert (first.must_wait, second.must_wait) == (False, True)


def test_a_bystander_stops_the_higher_of_two_claims_for_a_second(n1, n2):
    bystander = Ledger("n0", 0)
    ask(n1, claim(n1, "failed", 10), bystander, 10)
    ask(n2, early := claim(n2, "failed", 10), bystander, 10.5)
    ask(n2, late := claim(n2, "failed", 10), bystander, 11.5)
    assert (early.must_wait, late.must_wait) == (True, False)


def test_a_member_in_a_call_about_the_same_member_does_not_step_back(n1, n2):
    claim(n2, "failed", 10).is_calling = True
    ask(n1, poll := claim(n1, "join", 11), n2, 11)
    assert poll.must_wait


def test_a_newcomer_does_not_take_the_receipt_of_an_earlier_failure(n1, n2):
    call(n1, claim(n1, "failed", 10), 10)
    see(n1, "join", 20)
    ask(n2, poll := claim(n2, "failed", 30), n1, 30)
    assert poll.open_items


def test_a_member_that_lags_takes_the_receipt_of_a_failure_that_is_over(n1, n2):
    poll = claim(n2, "failed", 10)
    call(n1, claim(n1, "failed", 10), 10)
    see(n1, "join", 20)
    ask(n2, poll, n1, 300)
    assert not poll.open_items


def test_one_receipt_does_not_count_for_two_failures(n1, n2):
    call(n1, claim(n1, "failed", 10), 10)
    ask(n2, first := claim(n2, "failed", 10), n1, 10)
    see(n2, "join", 20)
    ask(n2, second := claim(n2, "failed", 30), n1, 30)
    assert (len(first.open_items), len(second.open_items)) == (0, 1)


def test_a_member_that_is_told_of_a_late_call_repeats_the_newer_one(n1, n2):
    late = claim(n1, "failed", 10)
    call(n2, claim(n2, "join", 20), 20)
    call(n1, late, 30)
    (done,) = n1.question(late, late.items, 30).items
    assert n2.told("n1", done, [], 30).name == "member-join"
    assert n2.told("n1", done, [], 30) is None


def test_a_call_that_outruns_gossip_is_not_taken_for_a_late_one(n1, n2):
    call(n2, claim(n2, "update", 10.1, role="a"), 10.1)
    call(n1, poll := claim(n1, "update", 10, role="b"), 10.2)
    assert n2.told("n1", n1.question(poll, poll.items, 10.2).items[0], [], 10.2) is None


def test_a_member_whose_answers_do_not_fit_is_waited_for_and_then_passed_over(n1):
    waits = []
    for _ in range(SILENCES_MAX):
        poll = claim(n1, "failed", 10)
        n1.answered(poll, "n2", poll.items, OnceAnswer([]), 10)
        waits.append(poll.must_wait)
    assert waits == [True] * (SILENCES_MAX - 1) + [False]


def deploy(ltime):
    return UserEvent(ltime, "deploy", b"v%d" % ltime, coalesce=True)


def claim_deploy(ledger, ltime):
    return ledger.begin(Purpose.CLAIM, deploy(ltime), 0)


def test_a_claim_waits_for_older_events_unless_the_other_member_only_lags(n1, n2):
    waits = []
    for handled in 4, 6, 5:
        ask(n1, poll := claim_deploy(n1, 7), n2, 0, *map(deploy, (4, 5, 6, 7)))
        waits.append(poll.must_wait)
        call(n1, claim_deploy(n1, handled), 1)
    assert waits == [True, True, False]


def test_of_two_members_whose_mailboxes_differ_in_order_one_may_call(n1, n2):
    ask(n1, first := claim_deploy(n1, 5), n2, 0, deploy(6), deploy(5))
    ask(n2, second := claim_deploy(n2, 6), n1, 0, deploy(5), deploy(6))
    assert (first.must_wait, second.must_wait) == (False, True)


def test_a_claim_of_a_newer_event_steps_back(n1, n2):
    newer = claim_deploy(n1, 6)
    ask(n2, older := claim_deploy(n2, 5), n1, 0, deploy(6))
    assert (older.must_wait, newer.must_wait) == (False, True)


def test_a_member_without_its_turn_holds_up_a_newer_event_only_while_it_claims(n1, n2):
    ask(n1, idle := claim_deploy(n1, 6), n2, 0, deploy(5), keeps_turn=False)
    claim_deploy(n2, 5)
    ask(n1, busy := claim_deploy(n1, 6), n2, 0, deploy(5), keeps_turn=False)
    assert (idle.must_wait, busy.must_wait) == (False, True)


def test_a_call_for_any_user_event_holds_up_a_claim_but_no_check(n1, n2):
    claim_deploy(n2, 6).is_calling = True
    ask(n1, claimed := claim_deploy(n1, 5), n2, 0)
    ask(n1, checked := n1.begin(Purpose.CHECK, deploy(5), 0), n2, 0)
    assert (claimed.awaited, checked.must_wait) == ("n2", False)


@pytest.mark.parametrize(
    ("arrivals", "is_replaced"), [((5, 6), True), ((6, 5), False), ((6,), False)]
)
def test_only_a_witness_vouches_that_an_event_was_replaced(n1, n2, arrivals, is_replaced):
    for ltime in arrivals:
        n2.replacements.held(deploy(ltime))
    call(n2, claim_deploy(n2, 6), 0)
    ask(n1, poll := claim_deploy(n1, 5), n2, 0)
    assert (not poll.open_items) == is_replaced


@pytest.mark.parametrize(("handled", "is_replaced"), [(6, True), (4, False)])
def test_a_stored_event_needs_no_witness(n1, n2, handled, is_replaced):
    n1.replacements.replaceable.add(user_item(deploy(5)).digest)
    call(n2, claim_deploy(n2, handled), 0)
    ask(n1, poll := claim_deploy(n1, 5), n2, 0)
    assert (not poll.open_items) == is_replaced


def test_a_rival_that_is_asking_too_names_the_member_in_the_call(n1, n2):
    caller = Ledger("n0", 0)
    claim_deploy(caller, 5).is_calling = True
    ask(n1, claim_deploy(n1, 5), caller, 0)
    claim_deploy(n1, 5)
    ask(n2, poll := claim_deploy(n2, 5), n1, 1)
    assert poll.awaited == "n0"


def test_a_check_takes_the_receipt_that_has_come_while_it_was_asking(n1, n2):
    check = n1.begin(Purpose.CHECK, deploy(5), 0)
    call(n2, poll := claim_deploy(n2, 5), 1)
    n1.told("n2", n2.question(poll, poll.items, 1).items[0], [], 1)
    ask(n1, check, n2, 1)
    n1.apply_receipts(check)
    assert not check.open_items


@pytest.mark.parametrize(("held_from", "waits"), [(5, True), (6, False)])
def test_a_check_waits_for_a_member_that_may_be_coalescing_the_event(n1, n2, held_from, waits):
    ask(n1, check := n1.begin(Purpose.CHECK, deploy(5), 0), n2, 0, held_from=held_from)
    assert check.must_wait == waits


def test_a_member_that_lacks_the_event_or_stops_is_no_successor(n1, n2):
    successors = []
    for waiting, is_stopping in ([deploy(5)], False), ([deploy(6)], False), ([deploy(5)], True):
        ask(n1, claim_deploy(n1, 5), n2, 0, *waiting, is_stopping=is_stopping)
        successors.append(n1.peers.successors({"n2"}))
    assert successors == [{"n2"}, set(), set()]


def test_the_maps_have_no_key_of_which_the_first_release_with_once_would_warn(n1, n2):
    poll = claim_deploy(n1, 6)
    question = n1.question(poll, poll.items, 0, is_stopping=True)
    answer = n2.answer("n1", question, Position(lambda: [deploy(5)]), 0)
    assert answer.items[0].older == [user_item(deploy(5)).digest]
    assert msgpack.unpackb(pack(question)).keys() == {"purpose", "items", "failures"}
    assert msgpack.unpackb(pack(answer)).keys() == {"items", "member_for"}


def test_the_hashes_are_those_of_the_specification(n1):
    def h(*parts):
        return sha256(b"".join(bytes([0, 0, 0, len(it)]) + it for it in parts)).digest()[:12]

    (failed,), (update,) = claim(n1, "failed", 1).items, claim(n1, "update", 1, a="1", b="2").items
    (user,) = n1.history.items_of(UserEvent(17, "deploy", b"v2", coalesce=True), 1)
    tags = sorted([h(b"a", b"1"), h(b"b", b"2")])
    assert (failed.subject, failed.digest) == (h(b"presence", b"n9"), h(b"member-failed", b"n9"))
    assert update.subject == h(b"tags", b"n9")
    assert update.digest == h(b"member-update", b"n9", b"10.0.0.9:7946", *tags)
    assert user.subject == user.digest == h(b"user", b"17", b"deploy", b"v2")
    assert user.name == h(b"name", b"deploy")


def test_the_messages_are_those_of_the_specification_and_may_grow():
    item = [HASH, HASH, 7, 1.5, True, 17, HASH, False, 2.5, True, "later"]
    question = {"purpose": 1, "items": [item, item[:4]], "failures": 2, "later": 0}
    first = ItemQuestion(HASH, HASH, 7, 1.5, is_stopping=True, ltime=17, name=HASH, up_for=2.5)
    first.is_skip = True
    second = ItemQuestion(HASH, HASH, last_call=7, age=1.5)
    assert unpack(msgpack.packb(question), OnceQuestion) == OnceQuestion(
        Purpose.CHECK, [first, second], 2
    )
    item = [7, b"n1", 8, True, 1.5, True, [HASH], True, 3, "later"]
    first = ItemAnswer(7, b"n1", 8, is_busy=True, alive_for=1.5, declines=True, older=[HASH])
    first.is_superseded = True
    first.refusal = 3
    second = ItemAnswer(receipt=7, caller=b"n1", last_call=8, is_busy=True, alive_for=1.5)
    answer = {"items": [item, item[:5]], "later": 0}
    assert unpack(msgpack.packb(answer), OnceAnswer) == OnceAnswer([first, second])


@pytest.mark.parametrize(
    "items",
    [
        [[HASH, b"short", 0, 0]],
        [[HASH, HASH, -1, 0]],
        [[HASH, HASH, NUMBER_MAX + 1, 0]],
        [[HASH, HASH, 0, float("nan")]],
        [[HASH, HASH]],
        [[HASH, HASH, 0, 0]] * (ITEMS_MAX + 1),
    ],
)
def test_a_malformed_question_is_refused(items):
    with pytest.raises(ValueError, match="items"):
        unpack(msgpack.packb({"purpose": 0, "items": items}), OnceQuestion)


def test_an_ordinary_answer_leaves_out_the_keys_that_have_their_defaults():
    assert list(msgpack.unpackb(pack(OnceAnswer([], member_for=1.5)))) == ["items", "member_for"]


def test_the_longest_answer_fits_into_a_packet():
    entry = ItemAnswer(NUMBER_MAX, bytes(CALLER_MAX), NUMBER_MAX, is_busy=True, alive_for=0.1)
    assert len(pack(OnceAnswer([entry] * ITEMS_MAX))) <= 1000


def test_a_call_holds_up_the_next_event_even_if_its_receipt_has_come_meanwhile():
    n1, n2, n3 = (Ledger(name, 0) for name in ("n1", "n2", "n3"))
    n2.begin(Purpose.CLAIM, deploy(1), 1).is_calling = True
    call(n1, first := n1.begin(Purpose.CLAIM, deploy(1), 1), 2)
    n2.told("n1", n1.question(first, first.items, 2).items[0], (), 2)
    ask(n3, poll := n3.begin(Purpose.CLAIM, deploy(2), 3), n2, 3)
    assert poll.must_wait
