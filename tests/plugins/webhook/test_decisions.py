"""The webhook's pure decisions, as tables."""

import pytest

from plugins.webhook.alert import INSTANCE, MEMBER, PROBLEM, RESOURCE, SERVICE
from plugins.webhook.problems.roles import ReporterRole, role_in
from plugins.webhook.problems.subscriptions import DRAINED_MEMBER, subscriptions_of


@pytest.mark.parametrize(
    ("reporter", "before", "facts", "role"),
    [
        ("me", ReporterRole.BYSTANDER, "troubled", ReporterRole.SUCCESSOR),
        ("me", ReporterRole.STANDBY, "troubled open", ReporterRole.SUCCESSOR),
        ("me", ReporterRole.SURVEYOR, "troubled", ReporterRole.SUCCESSOR),
        ("me", ReporterRole.SUCCESSOR, "troubled", ReporterRole.REPORTER),
        ("me", ReporterRole.REPORTER, "troubled open", ReporterRole.REPORTER),
        ("me", ReporterRole.REPORTER, "", ReporterRole.SURVEYOR),
        ("other", ReporterRole.REPORTER, "troubled open", ReporterRole.STANDBY),
        ("other", ReporterRole.BYSTANDER, "troubled front", ReporterRole.STANDBY),
        ("other", ReporterRole.BYSTANDER, "troubled", ReporterRole.BYSTANDER),
        ("other", ReporterRole.BYSTANDER, "front", ReporterRole.BYSTANDER),
        ("", ReporterRole.REPORTER, "troubled open front", ReporterRole.BYSTANDER),
    ],
)
def test_the_role_in_a_round(reporter, before, facts, role):
    found = role_in(
        before, me="me", reporter=reporter, is_troubled="troubled" in facts,
        has_open_alerts="open" in facts, is_near_front="front" in facts,
    )  # fmt: skip
    assert found is role


def in_words(subscription):
    flags = [name[3:] for name in subscription._fields[1:] if getattr(subscription, name)]
    return "+".join(flags or ["yes"]) if subscription.is_wanted else "-"


@pytest.mark.parametrize(
    ("receiver", "events", "member_drained_service_resource_problem"),
    [
        ("chat", "problems", "yes - yes yes yes"),
        ("chat", "problems member-failed", "announced - yes yes yes"),
        ("chat", "problems member-join", "yes - yes yes yes"),
        ("chat", "problems *", "announced+muted - yes yes yes"),
        ("chat", "problems service-changed", "yes - announced+muted yes yes"),
        ("alerts", "problems", "yes - yes yes yes"),
        ("alerts", "problems member-failed", "direct direct yes yes yes"),
        ("alerts", "problems * service-changed", "direct - direct direct yes"),
        ("alerts", "member-failed service-changed", "- - direct direct -"),
    ],
)
def test_what_events_means_for_each_kind_of_notice(
    receiver, events, member_drained_service_resource_problem
):
    table = subscriptions_of(events.split(), as_alerts=receiver == "alerts")
    rows = [table[name] for name in (MEMBER, DRAINED_MEMBER, SERVICE, RESOURCE, PROBLEM)]
    assert " ".join(map(in_words, rows)) == member_drained_service_resource_problem
    assert table[INSTANCE] == table[SERVICE]
