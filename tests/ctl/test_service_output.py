"""Maintenance, services and warnings in `serfctl status` and `top`."""

import json

from serfd.client.connection import Connection
from serfd.ctl.commands.top import AgentPoller, page
from serfd.ctl.service_output import maintenance_of, service_rows, services_of
from tests.ctl.runs import member_map
from tests.fake_agent import HELLO, RecordedAgent, reply


def instance(node, health, name="web", instance_id=""):
    return {"Name": name, "ID": instance_id or name, "Node": node, "Health": health}


STATS = {"agent": {"name": "n1"}, "serf": {"trust": "trusted", "members": "3"}}
MEMBERS = {
    "Members": [
        member_map("n1", Tags={"svc~": "1abc", "role": "web"}),
        member_map("n2", Tags={"svc~": "1abd", "health": "maint"}),
        member_map("n0", Tags={"svc~": "1abe"}),
    ]
}
INSTANCES = {
    "Instances": [
        instance("n0", "passing", "api"), instance("n0", "passing"), instance("n2", "maint"),
        instance("n1", "maint"), instance("n1", "critical", "Web", "b"),
    ]
}  # fmt: skip
CAUSE = f"/etc/lb.cfg: its reload failed: exit status 1; it printed: {'noise ' * 50}port is taken"
REPORT = {
    "Problems": [
        {"kind": "file", "cause": CAUSE, "remedy": "mend", "severity": "warning", "nodes": ["n1"]}
    ],
    "Maintenance": {"web": "new\x1b[2Jversion"},
    "Withdrawals": [{"instance": "web", "reason": "new\x1b[2Jversion"}],
}
ROWS = [
    "Maintenance: n2",
    "web on this node: new\\x1b[2Jversion",
    "Services: web: 1 of 4 healthy; critical: b on n1; maint: n2, n1",
    "api: 1 of 1 healthy",
]


def lines_of(text):
    return [" ".join(line.split()) for line in text.splitlines()]


def replies(first, *bodies):
    return b"".join(reply(seq, "", body) for seq, body in enumerate(bodies, first))


def test_status_shows_maintenance_and_the_least_healthy_service_first(run):
    answers = HELLO + replies(2, STATS, MEMBERS, REPORT, INSTANCES)
    with RecordedAgent(answers) as agent:
        code, out, _ = run("status", "-rpc-addr", agent.address)
    assert (code, lines_of(out)[6:10]) == (0, ROWS)
    with RecordedAgent(answers) as agent:
        found = json.loads(run("status", "-format=json", "-rpc-addr", agent.address)[1])
    assert found["maintenance"]["nodes"] == ["n2"]
    assert found["services"]["web"]["critical"] == [{"node": "n1", "id": "b"}]


def test_a_node_whose_health_was_set_by_hand_has_a_row_beside_its_instances():
    maintenance = maintenance_of([], REPORT | {"Maintenance": {"": "", "web": "new"}})
    rows = service_rows({"node": "n1", "maintenance": maintenance, "services": {}})
    assert [text for _, text in rows] == [
        "web on this node: new\\x1b[2Jversion",
        "this node: no reason given",
    ]


def test_top_shows_them_too_with_the_end_of_a_warning_and_hides_the_tag_of_services():
    answers = HELLO + reply(2) + replies(3, STATS, MEMBERS, INSTANCES, REPORT)
    with RecordedAgent(answers, hangs_up=True) as agent:
        client = Connection(agent.address)
        poller = AgentPoller(client, interval=0.01)
        poller.start()
        poller.join(60)
        client.close()
    lines = lines_of(page(poller.view, width=80, height=24, first=0, silence=0, coloured=False))
    assert lines[3].startswith("Warning: /etc/lb.cfg: its reload failed")
    assert lines[5].endswith("taken")
    assert lines[6:10] == ROWS
    assert lines[-4:-1] == [
        "n1 10.0.0.1:1 alive web:maint role=web",
        "n2 10.0.0.1:1 alive maint health=maint",
        "n0 10.0.0.1:1 alive",
    ]


def test_long_lists_are_cut():
    instances = [instance(f"n{n}", "critical", f"s{s:02}") for s in range(12) for n in range(7)]
    status = {"node": "n1", "maintenance": maintenance_of([], {})}
    rows = service_rows({**status, "services": services_of(instances)})
    assert rows[0] == ("Services:", "s00: 0 of 7 healthy; critical: n0, n1, n2, n3, n4 and 2 more")
    assert rows[10:] == [("", "and 2 more")]
