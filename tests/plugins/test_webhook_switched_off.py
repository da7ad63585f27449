"""What receivers of events read about a host that is switched off during its maintenance."""

import pytest

from serfd.hooks import PASSING_TIME

OFF = "is switched off or unreachable during maintenance"


@pytest.mark.parametrize(
    ("form", "events", "words"),
    [
        ("slack", ["member-failed"], f") {OFF}"),
        ("slack", ["service-changed"], f"is critical: its member {OFF}"),
        ("alertmanager", ["member-failed"], f"n3 {OFF}"),
        ("alertmanager", ["member-failed", "problems"], f"n3 {OFF}"),
    ],
)
@pytest.mark.slow
def test_no_post_says_that_it_has_failed(serf_cluster, receiver, form, events, words):
    cluster = serf_cluster(3, fail_after="2s")  # whose warning makes `problems` look
    cluster.set_service("n3", "shop", port=80)
    cluster.update_tags("n3", health="maint")
    cluster.load("webhook", url=f"http://{receiver.address}", format=form, events=events)
    cluster.run(2)
    cluster.fail("n3")
    cluster.run(PASSING_TIME + 15)
    posted = str(receiver.posts())
    assert words in posted
    assert "has failed" not in posted
