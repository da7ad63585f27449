"""The names of a domain, and the members behind them."""

import pytest

from plugins import dns
from plugins.dns.zone import Host, Zone, reverse_address
from serfd.hooks import Selection, ServiceRule
from tests.plugins.generated_files import Node, agent_of, member

ROWS = [
    # name, members; None: there is no such name
    ("", []),
    ("node", []),
    ("web1.node", ["web1"]),
    ("WEB1.node", ["web1"]),
    ("db.eu.node", ["db.eu"]),
    ("eu.node", []),
    ("u.node", None),
    ("web9.node", None),
    ("web1", None),
    ("service", []),
    ("web.service", ["web1", "web2"]),
    ("_web._tcp.service", ["web1", "web2"]),
    ("_web._udp.service", ["web1", "web2"]),
    ("_tcp.service", []),
    ("web._tcp.service", None),
    ("_a._web._tcp.service", None),
    ("v2.api.service", ["db.eu"]),
    ("api.service", []),
    ("none.service", []),  # the settings define it
    ("unknown.service", None),
    ("tag", []),
    ("role.tag", []),
    ("colour.tag", None),
    ("web.role.tag", ["web1", "web2"]),
    ("db.role.tag", ["db.eu"]),
    ("east.dc.web.role.tag", ["web1"]),
    ("web.role.east.dc.tag", ["web1"]),
    ("dc.web.role.tag", []),
    ("dc.nothing.role.tag", None),
    ("west.dc.db.role.tag", None),
    ("web.role." * 8 + "tag", ["web1", "web2"]),
    ("web.role." * 9 + "tag", None),
    ("addr", []),
    ("0a000001.addr", ["web1"]),
    ("0a000009.addr", None),
    ("1.0a000001.addr", None),
    ("zz.addr", None),
    ("_tcp", []),
    ("_serf._tcp", ["db.eu", "ill", "web1", "web2"]),
    ("_other._tcp", None),
    ("ns", ["web2"]),
    ("a.ns", None),
]

MEMBERS = [
    member("db.eu", 3, {"role": "db", "dc": "east"}),
    member("ill", 4, {"role": "web", "health": "critical"}),
    member("web1", 1, {"role": "Web", "dc": "east"}),
    member("web2", 2, {"Role": "web", "dc": "west"}),
]


def zone(members, **settings) -> Zone:
    node, chosen = Node(), dns.Plugin.Settings(**settings)
    node.name, node.known = "web2", {each.name: each for each in members}
    dns.Plugin(agent := agent_of(node, "dns"), chosen)
    return Zone(agent, agent.watch(Selection()), dns.rules(chosen))


@pytest.mark.parametrize(("name", "names"), ROWS, ids=[row[0] or "apex" for row in ROWS])
def test_a_name_leads_to_members(name, names):
    services = {
        "v2.api": dns.ServiceSettings(tags={"role": "db"}),
        "none": dns.ServiceSettings(tags={"role": "cache"}),
    }
    labels = tuple(label.encode().lower() for label in name.split(".") if label)
    group = zone(MEMBERS, services=services).find(labels)
    found = None if group is None else sorted(host.member.name for host in group)
    assert found == names


@pytest.mark.parametrize(
    ("name", "address"),
    [
        ("7.0.0.10.in-addr.arpa", "0a000007"),
        ("0" + ".0" * 29 + ".d.f.ip6.arpa", "fd" + 30 * "0"),
        ("0.0.10.in-addr.arpa", ""),
        ("7.7.0.0.10.in-addr.arpa", ""),
        ("07.0.0.10.in-addr.arpa", ""),
        ("256.0.0.10.in-addr.arpa", ""),
        ("x.0.0.10.in-addr.arpa", ""),
        ("\0.0.0.10.in-addr.arpa", ""),
        ("1.ip6.arpa", ""),
        ("in-addr.arpa", ""),
        ("arpa", ""),
    ],
)
def test_a_reverse_name_has_an_address(name, address):
    assert reverse_address(tuple(name.encode().split(b"."))) == address


def test_invalid_host_names_are_replaced_by_the_address():
    members = [member("a b", 1), member("ok", 2), member("WEB", 3), member("web", 4)]
    members += [member("x" * 64, 5), member("a..b", 6), member(".".join(["abcdefg"] * 30), 7)]
    found = zone(members)
    names = {each.name: found.name_of(Host(each), b"") for each in members}
    assert names.pop("ok") == b"\2ok\4node"
    assert names.pop("web") == b"\3web\4node"
    assert list(names.values()) == [b"\x080a00000%d\4addr" % each for each in (1, 3, 5, 6, 7)]


def test_of_two_names_that_differ_in_case_the_one_in_lower_case_is_found():
    for members in ([member("WEB", 3), member("web", 4)], [member("web", 4), member("WEB", 3)]):
        (host,) = zone(members).find((b"web", b"node"))
        assert host.member.name == "web"


def test_several_members_at_one_address_are_all_found_by_it():
    found = zone([member("a", 1), member("b", 1)]).at("0a000001")
    assert [host.member.name for host in found] == ["a", "b"]


def test_ports_come_from_the_service_or_from_a_tag():
    services = {
        "fixed": dns.ServiceSettings(port=9000),
        "tagged": dns.ServiceSettings(port_tag="metrics"),
        "usual": dns.ServiceSettings(),
    }
    found = zone([member("a", 1, {"port": "80", "metrics": "9100"})], services=services)
    ports = {name: found.find((name.encode(), b"service"))[0].service.port for name in services}
    assert ports == {"fixed": 9000, "tagged": 9100, "usual": 80}


@pytest.mark.parametrize(
    ("text", "number"),
    [
        ("80", 80),
        ("0", 0),
        ("65535", 65535),
        ("65536", 1),
        ("", 1),
        ("-1", 1),
        ("８", 1),
        ("1e3", 1),
    ],
)
def test_an_invalid_number_in_a_tag_is_ignored(text, number):
    assert ServiceRule(weight_tag="w").services("web", {"w": text})[0].weight == number
