"""The audit of outages complains about silence and about false alarms, and only about those."""

import json
from types import SimpleNamespace

import pytest

from serfd.sim.truth import Shares
from tests.sweep import plan_files
from tests.sweep.outages.audit import BRIEF, PATIENCE, Audit
from tests.sweep.outages.plan import POOL, OutagePlan
from tests.sweep.outages.receivers import Chat, Feed
from tests.sweep.outages.truth import LINK, QUEUE, QUEUE_STAYS, WELL, State, Thing

WEB = Thing("service", "web")
DOWN = State(is_down=True)
ALERT = {"alertname": "SerfServiceDown", "service": "web", "severity": "critical"}
ROW = SimpleNamespace(kind="service", member="", service="web", cause="web is down")


def complaints(state, *, is_told, seconds=PATIENCE + 1, without_reporter=(), shares=None):
    audit = Audit(shares or Shares())
    for now in range(int(seconds)):
        audit.take(now, {WEB: state}, has_reporter=now not in without_reporter)
    audit.alerts([ALERT] if is_told else [])
    status = SimpleNamespace(failed=[], silent=[], problems=[], outages=[ROW] if is_told else [])
    audit.status("n1", status, starting=set())
    audit.count_outages()
    return {what.partition(":")[0] for _, what in audit.complaints}


def test_an_outage_needs_an_alert_and_a_row_after_two_minutes():
    assert complaints(DOWN, is_told=False) == {"no alert (service)", "no row (service)"}
    assert complaints(DOWN, is_told=True) == set()
    assert complaints(DOWN, is_told=False, seconds=PATIENCE) == set()


@pytest.mark.parametrize(
    ("thing", "silent", "is_told"),
    [(LINK, ["n2"], True), (LINK, [], False), (Thing("member", "n2"), ["n2"], False)],
)
def test_a_silent_member_tells_only_of_a_broken_link(thing, silent, is_told):
    audit = Audit(Shares())
    for now in 0, PATIENCE:
        audit.take(now, {thing: DOWN}, has_reporter=True)
    audit.status("n1", SimpleNamespace(failed=[], silent=silent, problems=[], outages=[]), set())
    assert (not audit.complaints) is is_told


def test_what_is_well_has_neither_after_two_minutes():
    assert complaints(WELL, is_told=True) >= {"false alert (service)", "false row (service)"}
    assert complaints(WELL, is_told=False) == set()
    assert complaints(WELL, is_told=True, seconds=PATIENCE) == set()


def test_the_two_minutes_begin_after_the_things_own_limit():
    limited = State(is_down=True, limit=60.0)
    assert complaints(limited, is_told=False, seconds=PATIENCE + 60) == set()
    assert complaints(limited, is_told=False, seconds=PATIENCE + 61) != set()


@pytest.mark.parametrize(("seconds", "is_judged"), [(5, True), (60, False)])
def test_only_a_long_time_without_a_reporter_excuses_a_missing_alert(seconds, is_judged):
    shares = Shares()
    found = complaints(DOWN, is_told=False, without_reporter=range(50, 50 + seconds), shares=shares)
    assert ("no alert (service)" in found, "no row (service)" in found) == (is_judged, True)
    assert shares.judged["outages of two minutes beyond their limits"] == is_judged


def test_no_lack_of_reporters_excuses_an_alert_about_what_is_well():
    assert "false alert (service)" in complaints(WELL, is_told=True, without_reporter=range(200))


@pytest.mark.parametrize(
    ("is_alone", "doubt", "unlisted"),
    [
        (True, "joining", {"member"}),
        (True, "", {"member", "service", "instance"}),
        (False, "joining", {"member", "service", "instance"}),
    ],
)
def test_only_a_member_that_is_alone_and_says_so_need_not_list_a_service(is_alone, doubt, unlisted):
    audit = Audit(Shares())
    things = WEB, Thing("member", "n2"), Thing("instance", "app", "n1")
    for now in 0, PATIENCE:
        audit.take(now, dict.fromkeys(things, DOWN), has_reporter=True)
    check = SimpleNamespace(kind="check", subject="service:app", cause="", members=["n1"])
    status = SimpleNamespace(failed=[], silent=[], problems=[check], outages=[], doubt=doubt)
    audit.status("n1", status, starting=set(), is_alone=is_alone)
    found = {what.partition(":")[0] for _, what in audit.complaints}
    assert found == {f"no row ({kind})" for kind in unlisted}


@pytest.mark.parametrize(("check", "is_told"), [("disk", True), ("app", False)])
def test_an_overdue_return_stands_only_for_the_check_that_it_names(check, is_told):
    audit = Audit(Shares())
    for now in 0, PATIENCE:
        audit.take(now, {Thing("check", "disk"): DOWN}, has_reporter=True)
    cause = f"this member has not returned from maintenance: check {check!r} is critical"
    audit.alerts([{"alertname": "SerfProblem", "kind": "return", "cause": cause}])
    assert (not audit.complaints) == is_told


@pytest.mark.parametrize(
    ("states", "kinds", "complaint"),
    [
        ({WEB: DOWN}, ["service"], ""),
        ({WEB: DOWN}, [], "no message (service)"),
        ({WEB: WELL}, ["service"], "false message (service)"),
        ({LINK: DOWN}, ["member"], ""),
        ({LINK: DOWN}, ["service"], "no message (link)"),
    ],
)
def test_the_chats_last_word_must_be_true(states, kinds, complaint):
    audit = Audit(Shares())
    for now in 0, PATIENCE:
        audit.take(now, states, has_reporter=True)
    audit.chat([{"kind": kind, "subject": "web", "severity": "warning"} for kind in kinds])
    assert "".join(what.partition(":")[0] for _, what in audit.complaints) == complaint


@pytest.mark.parametrize(
    ("thing", "gap", "is_fault"),
    [
        (LINK, 5, False),
        (LINK, 6, True),
        (Thing("member", "n2"), 1, True),
        (Thing("instance", POOL[-1], "n2"), BRIEF, False),
        (Thing("instance", POOL[-1], "n2"), BRIEF + 1, True),
    ],
)
def test_the_chat_may_briefly_lack_a_link_or_the_rest_of_a_wave(thing, gap, is_fault):
    member = {"kind": "member", "subject": "n2", "severity": "critical"}
    first = member | {"kind": "instance", "instance": POOL[0], "name": "n2"}
    audit = Audit(Shares())
    for now in range(int(PATIENCE + gap) + 1):
        audit.take(now, {thing: DOWN}, has_reporter=True)
        audit.chat([first if thing.kind == "instance" else member] * (now <= PATIENCE))
    assert bool(audit.complaints) is is_fault


@pytest.mark.parametrize(
    ("author_away", "other_away", "is_excused"),
    [(range(5, 60), range(10), True), (range(5, 8), range(60), False), (range(5, 60), (), False)],
)
def test_a_post_is_excused_only_while_all_who_can_know_of_it_stay_away(
    author_away, other_away, is_excused
):
    hosts = {key: SimpleNamespace() for key in ("n1", "n2")}
    site = SimpleNamespace(
        plan=SimpleNamespace(reporters=hosts), hosts=hosts, side=set(),
        record=SimpleNamespace(note=lambda *_: None),
    )  # fmt: skip
    chat, post = Chat(site), {"kind": "member", "subject": "n2", "key": "k", "summary": "failed"}
    chat.post("n1", json.dumps(post))
    for now in range(60):
        site.now = now
        hosts["n1"].is_in_touch = now not in author_away
        hosts["n2"].is_in_touch = now not in other_away
        chat.tick()
    assert chat.unknown(BRIEF, PATIENCE) == [post] * is_excused


@pytest.mark.parametrize("still_fires", [False, True])
def test_the_key_of_a_warning_that_is_over_must_be_ended(still_fires):
    audit = Audit(Shares())
    warning = {
        "kind": "check",
        "subject": "load",
        "severity": "warning",
        "cause": "",
        "summary": "",
    }
    for now in 0, PATIENCE + 1:
        audit.take(now, {WEB: WELL}, has_reporter=True)
        audit.alerts([warning | {"alertname": "SerfProblem"}] if still_fires or not now else [])
        audit.chat([warning])
    complaints = [what.partition(":")[0] for _, what in audit.complaints]
    assert complaints == ([] if still_fires else ["no end"])


@pytest.mark.parametrize(
    ("failed", "since", "is_told"),
    [(["n2", "n3"], 0, True), (["n2"], 0, False), (["n2", "n3"], PATIENCE, False)],
)
def test_in_a_chat_only_a_majority_of_failed_voters_stands_for_a_resource(failed, since, is_told):
    audit, down = Audit(Shares()), State(is_down=True, hosts=("n1", "n2", "n3"))
    posts = [{"kind": "member", "subject": name, "severity": "critical"} for name in failed]
    for now, still_open in (0, []), (PATIENCE, posts), (PATIENCE + since, []):
        audit.take(now, {Thing("resource", "db"): down}, has_reporter=True)
        audit.chat(still_open)
    assert (not audit.complaints) is is_told


@pytest.mark.parametrize(
    ("members", "complaint"),
    [([], "no alert (resource)"), (["n1"], ""), (["n1", "n2"], "several alerts (resource)")],
)
def test_a_resource_that_works_nowhere_needs_exactly_one_warning(members, complaint):
    audit = Audit(Shares())
    for now in 0, PATIENCE:
        audit.take(now, {QUEUE: DOWN}, has_reporter=True)
    warning = {"alertname": "SerfProblem", "kind": "owner", "subject": "owner queue", "cause": ""}
    audit.alerts([warning | {"member": name} for name in members])
    assert "".join(what.partition(":")[0] for _, what in audit.complaints) == complaint


@pytest.mark.parametrize(("seconds", "is_fault"), [(PATIENCE - 1, False), (PATIENCE, True)])
def test_the_warnings_of_reporters_that_had_not_met_may_overlap_for_two_minutes(seconds, is_fault):
    audit = Audit(Shares())
    warning = {"alertname": "SerfProblem", "kind": "owner", "subject": "owner queue", "cause": ""}
    first, second = (warning | {"member": name} for name in ("n1", "n2"))
    for now, firing in (0, []), (PATIENCE, [first]), (PATIENCE + seconds, [first, second]):
        audit.take(now, {QUEUE: DOWN}, has_reporter=True)
        audit.alerts(firing, twins=[second])
    assert bool(audit.complaints) is is_fault


@pytest.mark.parametrize(("stays", "complaint"), [({}, ""), ({QUEUE_STAYS: WELL}, "false alert")])
def test_the_warning_that_a_holder_stays_needs_a_check_that_warns(stays, complaint):
    audit = Audit(Shares())
    for now in 0, PATIENCE:
        audit.take(now, {QUEUE: WELL} | stays, has_reporter=True)
    cause = "it stays, although the check 'disk' warns, which is only a warning"
    audit.alerts(
        [{"alertname": "SerfProblem", "kind": "owner", "subject": "owner queue", "cause": cause}]
    )
    assert "".join(what.partition(" (")[0] for _, what in audit.complaints) == complaint


@pytest.mark.parametrize(
    ("thing", "words", "is_covered"),
    [
        (Thing("member", "n2"), ["member-failed"], True),
        (Thing("member", "n2"), ["member-failed", "member-join"], False),
        (Thing("member", "n2"), ["member-failed", "resolved"], False),
        (Thing("member", "n2"), ["firing"], True),
        (Thing("service", "pool"), ["critical"], True),
        (Thing("instance", "pool-6", "n2"), ["critical"], True),
        (Thing("instance", "pool-6", "n2"), ["critical", "passing"], False),
        (Thing("instance", "app", "n2"), ["critical"], False),
    ],
)
def test_an_event_or_a_problem_must_cover_an_outage(thing, words, is_covered):
    feed = Feed(SimpleNamespace(record=SimpleNamespace(note=lambda *_: None)))
    for word in words:
        post = {"event": word, "name": "n2", "instance": "", "health": "", "summary": ""}
        if word in ("firing", "resolved"):
            post |= {
                "event": "problems",
                "state": word,
                "kind": "member",
                "subject": "n2",
                "key": "k",
            }
        elif word in ("critical", "passing"):
            post |= {
                "event": "service-changed",
                "health": word,
                "service": "pool",
                "instance": "pool-1",
            }
        feed.post("n1", json.dumps(post))
    audit = Audit(Shares())
    for now in 0, PATIENCE:
        audit.take(now, {thing: DOWN}, has_reporter=True)
    audit.feed(feed.still_open())
    assert (not audit.complaints) == is_covered


def test_a_plan_can_be_stored(tmp_path):
    text = plan_files.as_text(OutagePlan.drawn(1))
    (tmp_path / "plan.toml").write_text(text)
    assert plan_files.as_text(plan_files.read(tmp_path / "plan.toml")) == text


@pytest.mark.parametrize(("gap", "is_covered"), [(BRIEF, True), (BRIEF + 1, False)])
def test_the_feed_has_little_time_to_restore_the_cover_of_an_outage(gap, is_covered):
    audit = Audit(Shares())
    post = {"event": "problems", "kind": "service", "subject": "web"}
    for now, still_open in (0, []), (PATIENCE, [post]), (PATIENCE + gap, []):
        audit.take(now, {WEB: DOWN}, has_reporter=True)
        audit.feed(still_open)
    assert (not audit.complaints) is is_covered


@pytest.mark.parametrize(("every", "is_covered"), [(10, True), (2, False)])
def test_brief_gaps_in_the_feed_add_up(every, is_covered):
    audit = Audit(Shares())
    post = {"event": "problems", "kind": "service", "subject": "web"}
    for now in range(400):
        audit.take(now, {WEB: DOWN}, has_reporter=True)
        audit.feed([] if now % every == 1 else [post])
    assert (not audit.complaints) is is_covered


@pytest.mark.parametrize(
    ("stays", "severity", "is_excused"),
    [({}, "warning", True), ({}, "critical", False), ({QUEUE_STAYS: WELL}, "warning", False)],
)
def test_a_warning_in_the_chat_may_go_on_as_another(stays, severity, is_excused):
    audit = Audit(Shares())
    audit.take(0, {QUEUE: WELL, QUEUE_STAYS: WELL}, has_reporter=True)
    audit.take(PATIENCE, {QUEUE: WELL} | stays, has_reporter=True)
    audit.chat([{"kind": "owner", "subject": "owner queue", "severity": severity, "cause": ""}])
    assert (not audit.complaints) is is_excused
