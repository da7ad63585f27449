"""Notices for clusters whose members share a port on several loopback addresses."""

from socket import inet_aton
from types import SimpleNamespace

import pytest

from serfd.ctl.notices import fruitless_join


def agent_a(**ips):
    members = [
        {"Name": name, "Addr": inet_aton(ip), "Port": 7946, "Status": "alive"}
        for name, ip in ips.items()
    ]
    return SimpleNamespace(members=lambda: members, stats=lambda: {"agent": {"name": "a"}})


@pytest.mark.parametrize("target", ["127.0.0.1", "localhost:7946"])
def test_localhost_is_not_the_agent_that_has_another_loopback_address(target):
    assert fruitless_join(agent_a(a="127.0.0.2", b="127.0.0.1"), [target]) == ""
    assert "node_name" in fruitless_join(agent_a(a="127.0.0.2"), [target])
    for own in ("127.0.0.1", "10.0.0.1"):
        assert "only contacted itself" in fruitless_join(agent_a(a=own), [target])
