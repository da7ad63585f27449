"""How `serfctl status -all` shows a host that is switched off during its maintenance."""

import pytest

from serfd.hooks import NodeProblem
from tests.features.services.drain.conftest import Wait

OFF = "Maintenance: n3: switched off or unreachable, which is no outage"


def test_it_is_in_maintenance_for_people_and_still_failed_for_programs(shop):
    shop = shop()
    shop.agent("n3").registry.set_maintenance("", enable=True)
    shop.cluster.run(2)
    shop.cluster.fail("n3")
    shop.cluster.run(2)
    services = "Services: shop: 0 of 1 healthy; maint: n3"
    assert shop.status() == (
        ["Cluster: no problems; 3 of 3 members answered", OFF, services],
        [],
        [],
    )
    status = Wait(shop.cluster, lambda progress: shop.agent("n1").cluster_status()).result(within=3)
    assert (status.failed, status.switched_off) == (["n3"], ["n3"])

    shop.agent("n2").report_problem(NodeProblem("mine", "no spare", "wait", due_to="member n3"))
    shop.cluster.fail("n4")
    lines, _, strict = shop.status()
    assert lines[0].startswith("Cluster: 1 warning(s), 1 failed member(s);")
    assert lines[1].startswith("Failed: n4: ")
    assert (lines[2:], strict) == (
        [OFF, "as a result, on n2: no spare", services],
        ["1 member(s) down"],
    )


def test_an_outage_that_follows_from_it_has_a_row_of_its_own(shop):
    shop = shop()
    shop.agent("n3").registry.set_maintenance("", enable=True)
    shop.cluster.run(2)
    shop.cluster.fail("n3")
    lost = NodeProblem("mine", "no quorum", "wait", is_outage=True, due_to="member n3")
    shop.agent("n2").report_problem(lost)
    assert shop.status()[0][1] == "Down: n2: no quorum"


@pytest.mark.parametrize("end", ["fail", "leave"])
def test_a_host_that_reboots_is_shown_so_until_it_is_overdue(shop, end):
    shop = shop(return_timeout="30s")
    shop.agent("n3").drain(until_restart=True, force=True, delay=0)
    shop.cluster.run(3)
    getattr(shop.cluster, end)("n3")
    assert shop.status()[0][:2] == ["Cluster: no problems; 3 of 3 members answered", OFF]
    shop.cluster.run(31)
    lines = shop.status()[0]
    assert OFF not in lines
    assert "1 failed member(s)" in lines[0]
