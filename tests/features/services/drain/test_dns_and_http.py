"""DNS and HTTP as readers, and drains over HTTP."""

import pytest

from tests.features.services.drain.conftest import Balancer
from tests.plugins.dns import dns_queries
from tests.plugins.http.http_clients import Client, ask, get

pytestmark = pytest.mark.slow


def test_dns_confirms_when_its_answers_have_changed_and_their_ttl_has_passed(site):
    web = site()
    web.cluster.load("dns", ttl="7s")

    def answers():
        return dns_queries.ask(web.cluster, "web.service.serf.internal", dns_queries.SRV).answers

    assert len(answers()) == 2
    began, drain = web.cluster.now, web.drain("n2")
    assert drain.is_open_after(0.5)
    assert len(answers()) == 1
    assert drain.states[-1].waiting == {"n1": "dns: clients may cache its answers for 7 s"}
    drain.result()
    assert 7 <= drain.ended_at - began < 7.2


def test_a_request_that_waits_for_the_list_has_its_answer_when_the_drain_ends(site):
    web = site()
    web.cluster.load("http")
    index = get(web.cluster, "/v1/services/web?healthy")["index"]
    client = Client(web.cluster)
    client.send("GET", f"/v1/services/web?healthy&index={index}&wait=5m")
    assert web.drain("n2").result(within=0.2).confirmed == ("n1",)
    assert [each["node"] for each in client.reply().json["instances"]] == ["n1"]


@pytest.mark.parametrize("path", ["/v1/maintenance/web", "/v1/maintenance"])
def test_a_drain_over_http(site, path):
    web = site()
    web.cluster.load("http", anonymous="write")
    web.cluster.load(Balancer, on="n3", seconds=2)

    def waited(method, options=""):
        client = Client(web.cluster)
        client.send(method, f"{path}?wait=1{options}", {"reason": "x"} if method == "PUT" else None)
        web.cluster.run(5)
        return client.reply()

    late = waited("PUT", "&timeout=1s")
    assert (late.status, "n3 (balancer: reloading)" in late.json["detail"]) == (504, True)
    assert waited("PUT").json == {"confirmed": ["n1", "n3"], "unconfirmed": {}, "kept": []}
    assert list(web.maintenance("n1").values()) == ["x"]
    assert waited("DELETE").status == 200
    web.drain("n2").result()
    assert (waited("PUT").status, web.maintenance("n1")) == (409, {})
    assert waited("PUT", "&force=1&until_restart=1").status == 200
    for wrong in ("delay=1s", "wait=1&timeout=soon", "wait=maybe", "wait=1&delay=100h"):
        assert ask(web.cluster, "PUT", f"{path}?{wrong}").status == 400
