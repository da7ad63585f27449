"""`serfctl inventory`, as Ansible reads it."""

import json

import pytest

from tests.ctl.runs import member_map
from tests.fake_agent import HELLO, RecordedAgent, reply


def unsafe(text):
    return {"__ansible_unsafe": text}


@pytest.fixture
def listed(run):
    """A function that returns the inventory of these members, and the lines on stderr."""

    def listed(*members, argv=("--list",), **more):
        with RecordedAgent(HELLO + reply(2, "", {"Members": members, **more})) as agent:
            code, out, err = run("inventory", *argv, "-rpc-addr", agent.address)
        assert code == 0
        return json.loads(out), err.splitlines()

    return listed


def groups(inventory):
    return {name: group["hosts"] for name, group in inventory.items() if name != "_meta"}


def test_members_are_hosts_in_groups_by_status_and_tag(listed):
    found, warnings = listed(
        member_map("web2", Tags={"role": "web", "dc": "us-east"}, Addr=bytes(15) + b"\1"),
        member_map("web1", Tags={"role": "web", "canary": ""}),
        member_map("db_1.example.org", Status="failed"),
        argv=("-list", "-status=alive|failed"),
    )
    assert warnings == []
    assert found["_meta"] == {
        "hostvars": {
            "db_1.example.org": {
                "ansible_host": "10.0.0.1",
                "serf_status": unsafe("failed"),
                "serf_tags": {},
            },
            "web1": {
                "ansible_host": "10.0.0.1",
                "serf_status": unsafe("alive"),
                "serf_tags": {"canary": unsafe(""), "role": unsafe("web")},
            },
            "web2": {
                "ansible_host": "::1",
                "serf_status": unsafe("alive"),
                "serf_tags": {"dc": unsafe("us-east"), "role": unsafe("web")},
            },
        }
    }
    assert groups(found) == {
        "serf": ["db_1.example.org", "web1", "web2"],
        "status_alive": ["web1", "web2"],
        "status_failed": ["db_1.example.org"],
        "tag_canary": ["web1"],
        "tag_dc_us_east": ["web2"],
        "tag_role_web": ["web1", "web2"],
    }


def test_a_member_that_failed_before_the_agents_restart_is_a_host(listed):
    argv = "-list", "-status=alive|failed"
    found, _ = listed(member_map("web2"), Missing=[member_map("web1", Status="failed")], argv=argv)
    assert groups(found) == {
        "serf": ["web1", "web2"],
        "status_alive": ["web2"],
        "status_failed": ["web1"],
    }


def test_an_empty_cluster_is_a_valid_inventory(listed):
    assert listed() == ({"_meta": {"hostvars": {}}, "serf": {"hosts": []}}, [])


@pytest.mark.parametrize(
    ("argv", "status", "tags"),
    [
        ((), b"\xb0(?:alive|failed)", b"\x80"),
        (
            ("-status", "alive", "-tag=role=web"),
            b"\xa5alive",
            b"\x81\xa4role\xa3web",
        ),
    ],
)
def test_living_and_failed_members_are_asked_for_by_default(run, argv, status, tags):
    with RecordedAgent(HELLO + reply(2, "", {"Members": []})) as agent:
        assert run("inventory", "-list", *argv, "-rpc-addr", agent.address)[0] == 0
    assert agent.received.endswith(b"\xa6Status" + status + b"\xa4Tags" + tags)


@pytest.mark.parametrize(
    "name",
    ["", "{{ 7*7 }}", "../x", "-x", ".", "a:b", "a,b", "a*", "a\n", "~a", "\udcff",
     "__ansible_unsafe", "all", "ungrouped", "localhost", "127.0.0.1", "::1",
     "serf", "status_alive", "tag_role_web"],
)  # fmt: skip
def test_a_member_whose_name_means_something_else_to_ansible_is_left_out(listed, name):
    found, warnings = listed(member_map(name, Tags={"role": "web"}), member_map("n1"))
    assert groups(found) == {"serf": ["n1"], "status_alive": ["n1"]}
    assert list(found["_meta"]["hostvars"]) == ["n1"]
    (warning,) = warnings
    assert warning.startswith("serfctl inventory: left out member ")


@pytest.mark.parametrize("key", ["", "{{ 7*7 }}", "a b", "__ansible_vault", "__ansible_unsafe"])
def test_a_tag_whose_name_means_something_to_ansible_is_left_out(listed, key):
    found, warnings = listed(member_map("n1", Tags={key: "x", "k8s.io/a:b_c-d": "y"}))
    assert found["_meta"]["hostvars"]["n1"]["serf_tags"] == {"k8s.io/a:b_c-d": unsafe("y")}
    assert groups(found).keys() == {"serf", "status_alive", "tag_k8s_io_a_b_c_d_y"}
    assert warnings == [
        f"serfctl inventory: left out tag {key!r} of n1: Ansible could misread its name"
    ]


def test_different_tags_never_share_a_group(listed):
    found, warnings = listed(
        member_map("n1", Tags={"dc": "us-east", "role": "web"}),
        member_map("n2", Tags={"dc": "us_east", "role": "web"}),
    )
    assert groups(found) == {
        "serf": ["n1", "n2"], "status_alive": ["n1", "n2"], "tag_role_web": ["n1", "n2"],
    }  # fmt: skip
    assert warnings == [
        "serfctl inventory: left out group tag_dc_us_east: it could mean 'dc=us-east' or "
        "'dc=us_east'"
    ]


def test_a_member_without_a_valid_address_is_left_out(listed):
    found, warnings = listed(member_map("n1", Addr=b"x"))
    assert groups(found) == {"serf": []}
    assert warnings == ["serfctl inventory: left out member n1: its address is invalid"]


def test_the_warnings_are_limited(listed):
    _, warnings = listed(*(member_map(f"a b{n}") for n in range(9)))
    assert len(warnings) == 6
    assert warnings[-1] == "serfctl inventory: left out 4 more"


def test_the_variables_of_one_host_are_those_of_the_list(listed):
    members = [member_map("n1", Tags={"role": "{{ 7*7 }}"}), member_map("a b")]
    whole, _ = listed(*members)
    alone, warnings = listed(*members, argv=("--host", "n1"))
    assert alone == whole["_meta"]["hostvars"]["n1"]
    assert alone["serf_tags"] == {"role": unsafe("{{ 7*7 }}")}
    assert warnings == []


def test_an_unknown_host_has_no_variables(listed):
    assert listed(member_map("n1"), argv=("--host", "n2")) == (
        {},
        ["serfctl inventory: there is no host 'n2'"],
    )


def test_either_the_list_or_a_host_is_asked_for(run):
    assert run("inventory", "-list", "-host=a") == (1, "", "Only one of -list or -host allowed\n")
    code, out, err = run("inventory")
    assert (code, out) == (1, "")
    assert err.startswith("One of -list or -host must be specified.\n\nUsage: serfctl inventory ")


def test_an_invalid_pattern_is_reported(run):
    with RecordedAgent(HELLO, hangs_up=True) as agent:
        found = run("inventory", "-list", "-status=(", "-rpc-addr", agent.address)
    assert found == (
        1,
        "",
        "Error retrieving members: client closed\n"
        "Agents close the connection when a pattern is not a valid regex.\n",
    )


def test_serfds_internal_tags_are_left_out_without_a_warning(listed):
    tags = {"svc~": "1", "deploy~down~web": "1", "alerts~": "1"}
    found, warnings = listed(member_map("web1", Tags=tags))
    assert found["_meta"]["hostvars"]["web1"]["serf_tags"] == {}
    assert warnings == []


def test_hosts_that_are_down_or_rebooting_are_named(listed):
    found, warnings = listed(
        member_map("web1"),
        member_map("web2", Status="failed"),
        Missing=[member_map("db1", Status="failed")],
        ExpectedBack=["db2"],
    )
    assert groups(found)["serf"] == ["web1"]
    assert [each.removeprefix("serfctl inventory: left out member ") for each in warnings] == [
        "'db1': it has failed", "'web2': it has failed", "'db2': it has shut down and is not back"
    ]  # fmt: skip


def test_a_member_that_is_cut_off_prints_no_inventory_unless_a_status_is_written(run, listed):
    body = {"Members": [member_map("web1")], "Doubts": ["isolated"]}
    with RecordedAgent(HELLO + reply(2, "", body)) as agent:
        code, out, err = run("inventory", "-list", "-rpc-addr", agent.address)
    assert (code, out) == (1, "")
    assert "cannot tell who is alive; isolated" in err
    found, warnings = listed(member_map("web1"), argv=("-list", "-status=failed"), Doubts=["x"])
    assert (groups(found)["serf"], warnings) == (["web1"], [])
