"""The plugin `webhook` with `once`, and events for chosen members."""

import pytest


@pytest.mark.slow
@pytest.mark.parametrize("in_order", [False, True])
def test_one_chosen_member_posts_however_many_others_rank_first(serf_cluster, receiver, in_order):
    cluster = serf_cluster(24)
    table = {"url": f"http://{receiver.address}", "events": ["user"], "in_order": in_order}
    cluster.load("webhook", on=cluster.names, once=True, **table)
    cluster.run(1)
    for number in range(12):
        cluster.user_event(f"e{number}", nodes=["n5", "n9"])
    cluster.run(60)
    posts = receiver.posts()
    assert sorted(post["name"] for post in posts) == sorted(f"e{number}" for number in range(12))
    assert {post["node"] for post in posts} <= {"n5", "n9"}
