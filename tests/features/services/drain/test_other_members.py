"""One member drains and returns another."""

import pytest

from serfd.features.services.drain.feature import DrainFeature
from serfd.features.services.drain.order_messages import MaintenanceOrder, OrderRequest
from serfd.features.services.drain.orders import TICKET_TIME
from serfd.hooks import CommandError, DrainIncomplete, LastInstance
from tests.features.services.drain.conftest import Balancer, Operator, Wait

WITHDRAW = MaintenanceOrder(enable=True, wait=False, instance="web")


@pytest.fixture
def shop(site):
    """n1 and n2 have the service; n3 reads it slowly, and its operator gives the orders."""
    shop = site(3, webs=2, remote_maint=True)
    shop.cluster.load(Operator, on="n3")
    shop.cluster.load(Balancer, on="n3", seconds=3)
    return shop


def change(site, member, instance="web", *, on="n3", **options):
    return Wait(site.cluster, site.agent(on).change_maintenance, member, instance, **options)


def ask(site, question, *, on="n3", member="n2"):
    """Send one message of the protocol, as a repetition of a packet would."""
    agent = site.agent(on)
    topic = DrainFeature.of(agent._agent).orders.topic
    return Wait(site.cluster, lambda progress: agent.as_task(topic.ask(member, question))).result()


def test_a_member_is_drained_and_returned_with_progress_and_says_who_asked(shop):
    drain = change(shop, "n2", enable=True, reason="new disk", by="ada")
    assert drain.result().confirmed == ("n3",)
    assert {"n3": "balancer: reloading"} in [each.waiting for each in drain.states]
    assert shop.healthy(on="n3") == ["n1"]
    status = Wait(shop.cluster, lambda progress: shop.agent("n1").cluster_status()).result()
    assert [(it.members, it.by, it.reason) for it in status.maintenance] == [
        (["n2"], "ada on n3", "new disk")
    ]
    assert change(shop, "n2", enable=False).result().stage == "done"
    assert shop.healthy(on="n3") == ["n1", "n2"]


def test_refusals_keep_their_type_and_name_the_member(shop):
    change(shop, "n1", "", enable=True, wait=False).result()
    shop.cluster.settle()
    with pytest.raises(LastInstance, match=r"^n2: "):
        change(shop, "n2", enable=True).result()
    with pytest.raises(CommandError, match=r"^n2: .*'wbe'"):
        change(shop, "n2", "wbe", enable=True).result()
    with pytest.raises(CommandError, match=r"^n2: timeout is -1 s"):
        change(shop, "n2", enable=True, timeout=-1).result()
    with pytest.raises(ValueError, match="shorten the reason"):
        change(shop, "n2", enable=True, reason="x" * 1024)
    assert shop.maintenance("n2") == {}


def test_by_default_a_member_obeys_only_its_own_operator(site):
    site = site(2)
    with pytest.raises(CommandError, match="set remote_maint = true there"):
        change(site, "n2", on="n1", enable=True).result()
    assert site.maintenance("n2") == {}
    change(site, "n2", on="n2", enable=True, reason="mine").result()
    assert site.maintenance("n2") == {"web": "mine"}


def test_a_member_that_cannot_be_asked_is_named_with_the_cause(site):
    site = site(4, webs=1)  # the others have no daemon, and answer as Serf does
    site.cluster.fail("n3")
    site.cluster.simulation.stop("n4")
    causes = {"n4": "does not answer", "n3": "not alive", "n2": "runs Serf", "x": "no member"}
    for member, cause in causes.items():
        with pytest.raises(CommandError, match=cause):
            change(site, member, on="n1", enable=True).result()


@pytest.mark.parametrize("restarts", [False, True])
def test_an_order_that_arrives_again_changes_nothing(shop, restarts):
    order = OrderRequest(ticket=ask(shop, OrderRequest()).ticket, order=WITHDRAW)
    ask(shop, order)
    assert "web" in shop.maintenance("n2")
    change(shop, "n2", enable=False, wait=False).result()
    if restarts:
        shop.cluster.stop("n2")
        shop.cluster.restart("n2")
    ask(shop, order)
    assert shop.maintenance("n2") == {}


def test_a_ticket_is_good_only_between_its_two_members_and_for_a_short_time(shop):
    order = OrderRequest(ticket=ask(shop, OrderRequest()).ticket, order=WITHDRAW)
    assert ask(shop, order, member="n1").error
    assert ask(shop, order, on="n1").error
    shop.cluster.run(TICKET_TIME)
    assert ask(shop, order).error
    assert shop.maintenance("n1") == shop.maintenance("n2") == {}


def test_cancelling_ends_the_wait_of_the_member_but_not_its_maintenance(shop):
    drain = change(shop, "n2", enable=True)
    assert drain.is_open_after(1)
    drain.deferred.cancel()
    shop.cluster.run(0.5)
    assert not DrainFeature.of(shop.cluster._agent_of("n2")).drains._waits
    assert "web" in shop.maintenance("n2")


def test_a_wait_ends_when_the_member_falls_silent(shop):
    drain = change(shop, "n2", enable=True)
    assert drain.is_open_after(1)
    shop.cluster.simulation.stop("n2")
    with pytest.raises(DrainIncomplete, match="n2 no longer answers"):
        drain.result()
