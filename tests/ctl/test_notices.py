"""Notices after a join that has not done what was meant."""

from socket import inet_aton
from types import SimpleNamespace

import pytest

from serfd.ctl.notices import fruitless_join


def agent_a(*problems, **ips):
    members = [
        {"Name": name, "Addr": inet_aton(ip), "Port": 7946, "Status": "alive"}
        for name, ip in ips.items()
    ]
    return SimpleNamespace(
        members=lambda: members,
        stats=lambda: {"agent": {"name": "a"}},
        call={"problems": {"Problems": problems}}.get,
    )


@pytest.mark.parametrize("target", ["127.0.0.1", "localhost:7946"])
def test_localhost_is_not_the_agent_that_has_another_loopback_address(target):
    assert fruitless_join(agent_a(a="127.0.0.2", b="127.0.0.1"), [target]) == ""
    assert "node_name" in fruitless_join(agent_a(a="127.0.0.2"), [target])
    for own in ("127.0.0.1", "10.0.0.1"):
        assert "only contacted itself" in fruitless_join(agent_a(a=own), [target])


@pytest.mark.parametrize(("host", "meant"), [("web2", "web2:7947"), ("::1", "[::1]:7947")])
def test_a_port_after_a_space_is_pointed_out(host, meant):
    notice = fruitless_join(agent_a(a="127.0.0.1"), [host, "7947"])
    assert notice == f"7947 was taken for another host; for that port, join {meant}"


def test_of_the_agents_problems_only_a_loopback_address_is_pointed_out():
    other = {"kind": "file", "cause": "full", "remedy": "delete"}
    loopback = {"kind": "loopback", "cause": "unreachable", "remedy": "set bind"}
    ips = {"a": "127.0.0.1", "b": "10.0.0.2"}
    assert fruitless_join(agent_a(other, **ips), ["10.0.0.2"]) == ""
    assert fruitless_join(agent_a(other, loopback, **ips), ["10.0.0.2"]) == "unreachable; set bind"


def test_serf_is_not_asked_for_problems_after_a_join():
    serf, asked = agent_a(a="10.0.0.1", b="10.0.0.2"), []
    serf.stats = lambda: {"agent": {"name": "a"}, "runtime": {"version": "go1.19.8"}}
    serf.call = asked.append
    assert fruitless_join(serf, ["10.0.0.2"]) == ""
    assert asked == []
