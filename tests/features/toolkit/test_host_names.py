import socket
import threading

import pytest

from serfd.features.toolkit import host_names
from serfd.features.toolkit.host_names import KEPT_FOR, NAMES_MAX
from tests.features.toolkit.resolver import Resolver, finish_lookups


@pytest.mark.parametrize(
    ("then", "address"),
    [
        (["10.0.0.1", "10.0.0.2"], "10.0.0.2"),
        (socket.EAI_AGAIN, "10.0.0.2"),
        (["fd00::1"], "fd00::1"),
        (["0.0.0.0", "fe80::1%eth0"], ""),
        (socket.EAI_NONAME, ""),
    ],
)
def test_an_address_stays_until_the_name_servers_deny_it(then, address):
    resolver = Resolver(db=["fd00::1", "10.0.0.3", "10.0.0.2"])
    assert resolver.render("db") == {"db": "10.0.0.2"}
    resolver.answers["db"] = then
    assert not resolver.is_outdated_after(KEPT_FOR - 1)
    assert resolver.is_outdated_after(1) == (address != "10.0.0.2")
    assert resolver.render("db") == {"db": address}


def test_a_slow_name_holds_up_no_other_and_arrives_later(monkeypatch):
    answered = threading.Event()
    resolver = Resolver(slow=lambda: answered.wait(10) and ["10.0.0.1"], fast=["10.0.0.2"])
    resolver.render("fast")
    monkeypatch.setattr(host_names, "FIRST_LOOKUP_TIME_MAX", 0.01)
    assert resolver.render("slow", "fast") == {"slow": "", "fast": "10.0.0.2"}
    answered.set()
    assert resolver.is_outdated_after(0)
    assert resolver.render("slow") == {"slow": "10.0.0.1"}


def test_the_names_are_limited_and_unused_ones_make_room():
    resolver = Resolver(zz=["10.0.0.1"])
    assert resolver.render("zz", *map(str, range(NAMES_MAX)))["zz"] == ""
    finish_lookups()
    resolver.render("zz")
    assert resolver.is_outdated_after(0)
    assert resolver.render("zz") == {"zz": "10.0.0.1"}
