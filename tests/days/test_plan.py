"""A seed keeps its meaning."""

import hashlib

from tests.days.plan import Event, Pause, Step, draw_plan


def told(plan):
    """Return every detail of a plan that reaches the daemons."""
    words = [str(plan), plan.roles, plan.has_hangs, plan.first_members]
    for entry in plan.agenda:
        match entry:
            case Event():
                words += [entry.sender, entry.arguments]
            case Step():
                words += [str(entry), entry.luck]
                words += [(event.sender, event.arguments) for event in entry.meanwhile]
            case Pause():
                words.append(entry.seconds)
    return repr(words)


def test_a_seed_draws_tables_events_and_steps():
    plan = draw_plan(910001)
    assert plan.hosts == ["n1", "n2"]
    assert plan.tables == {
        "my_coro": {"own_process": False},
        "my_post": {},
        "my_hook": {"once": True},
    }
    words = [str(entry) for entry in plan.agenda if not isinstance(entry, Pause)]
    assert words[:4] == ["1=ok-node=n2", "kill:n2", "leave:n2", "4=hang-node=n1"]
    assert words[-3:] == ["tag:n1", "join:n2", "20=ok"]


def test_the_first_hundred_seeds_draw_the_days_that_they_always_have():
    plans = "".join(told(draw_plan(seed)) for seed in range(1, 101))
    plans = plans.replace(", with programs", "")  # which changes no step of a day
    assert hashlib.sha256(plans.encode()).hexdigest()[:16] == "4f684f6755807d73"
