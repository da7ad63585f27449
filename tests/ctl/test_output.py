"""serfctl's output as text and as JSON."""

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from serfd.base.text import is_printable
from serfd.ctl import output as ctl_text
from serfd.ctl.output import address_text
from tests.ctl.runs import member_map


@pytest.mark.parametrize(
    ("record", "lines"),
    [
        (
            {"Event": "user", "LTime": 3, "Name": 'a"\\\n', "Payload": None, "Coalesce": True},
            [
                'Event: "user"', "Coalesce: true", "LTime: 3", r'Name: "a\"\\\n"',
                "Payload: <nil>",
            ],
        ),
        ({"Event": "query", "Payload": b""}, ['Event: "query"', 'Payload: ""']),
        ({"Event": "user", "Payload": "p\udcff"}, ['Event: "user"', r'Payload: "p\xff"']),
        ({"Event": "member-join", "Members": None}, ['Event: "member-join"', "Members: <nil>"]),
        (
            {
                "Members": [
                    {"Name": "web10", "Addr": b"\x0a\0\0\2", "Port": 7946, "Status": "alive"},
                    {"Name": "n1", "Addr": b"\x0a\0\0\1", "Port": 7946, "Status": "failed",
                     "Tags": {"role": "db"}},
                ],
                "Event": "member-join",
            },
            [
                'Event: "member-join"',
                "Members:",
                "\tn1     10.0.0.1:7946  failed  role=db",
                "\tweb10  10.0.0.2:7946  alive",
            ],
        ),
    ],
)  # fmt: skip
def test_events_are_printed_in_gos_format(record, lines):
    assert ctl_text.event_text(record) == "".join(
        f"{x}\n" for x in ["Event Info:", *("\t" + x for x in lines)]
    )


def test_a_log_line_can_neither_forge_another_nor_control_the_terminal():
    text = ctl_text.log_text({"Log": "[INFO] joined: \x1b[2J\n2026/11/23 [ERR] forged\n\t* x"})
    assert text == "[INFO] joined: \\x1b[2J\n    2026/11/23 [ERR] forged\n    \t* x\n"


def test_columns_are_as_wide_as_their_widest_value_in_characters():
    found = ctl_text.members_text(
        [
            member_map("ü日本", Tags={"b": "1", "a": "x|y", "a-b": "2"}),
            member_map("a", Addr=bytes(15) + b"\1", Port=17001, Status="leaving"),
            member_map("left", Addr=bytes(10) + b"\xff\xff\x0a\0\0\2", Status="left"),
        ]
    )
    assert found == (
        "a     [::1]:17001  leaving  \n"
        "left  10.0.0.2:1   left     \n"
        "ü日本   10.0.0.1:1   alive    a=x|y,a-b=2,b=1\n"
    )


def test_missing_fields_of_a_member_are_empty():
    assert ctl_text.members_text([{}, {"Name": "a"}]) == "   ?:0    \na  ?:0\n"
    assert json.loads(ctl_text.members_json([{}]))["members"] == [
        {
            "name": "",
            "addr": "?:0",
            "port": 0,
            "tags": {},
            "status": "",
            "protocol": {"max": 0, "min": 0, "version": 0},
        }
    ]


@given(st.text(st.characters(exclude_categories=())))
def test_a_malicious_tag_cannot_add_a_line(text):
    found = ctl_text.members_text([member_map("n1", Tags={text: text}), member_map(text)])
    assert found.count("\n") == 2
    assert all(is_printable(line) for line in found.split("\n"))


JSON = st.recursive(
    st.none() | st.booleans() | st.integers() | st.text(st.characters(exclude_categories=["Cs"])),
    lambda inner: st.lists(inner) | st.dictionaries(st.text(), inner),
)


@pytest.mark.slow
@given(JSON)
def test_json_contains_the_original_values(value):
    text = ctl_text.json_text(value)
    assert json.loads(text) == value
    assert all(line.isprintable() or max(line) > "\uffff" for line in text.split("\n"))


@pytest.mark.slow
@given(JSON)
def test_json_is_indented_like_pythons_own(value):
    text = json.dumps(value, indent=2, ensure_ascii=False)
    if all(c == "\n" or (c.isprintable() and c not in "<>&") for c in text):
        assert ctl_text.json_text(value) == text + "\n"


def test_json_escapes_what_go_escapes():
    written = ctl_text.json_text({"<a>&": "ü日本\u2028\udcff\x9b"})
    assert written == '{\n  "\\u003ca\\u003e\\u0026": "ü日本\\u2028\\ufffd\\u009b"\n}\n'


def test_a_change_of_several_members_prints_a_line_each():
    record = {
        "Event": "member-failed",
        "Members": [member_map("n\x1b1"), member_map("n2", Addr=bytes(15) + b"\1", Port=7946)],
    }
    assert ctl_text.change_text("2026-11-23 18:00:00", record) == (
        "2026-11-23 18:00:00  failed   n\\x1b1  10.0.0.1:1\n"
        "2026-11-23 18:00:00  failed   n2  [::1]:7946\n"
    )
    assert list(map(json.loads, ctl_text.change_json("now", record).splitlines())) == [
        {"time": "now", "event": "failed", "name": "n\x1b1", "addr": "10.0.0.1:1"},
        {"time": "now", "event": "failed", "name": "n2", "addr": "[::1]:7946"},
    ]
    assert ctl_text.change_text("now", {"Event": "member-join", "Members": None}) == ""


@pytest.mark.parametrize(
    ("answer", "line"),
    [
        ({"Type": "ack", "From": "n1", "Payload": None}, "Ack from 'n1'"),
        ({"Type": "response", "From": "n1", "Payload": b"hi\n"}, "Response from 'n1': hi"),
        ({"Type": "response", "From": "n1", "Payload": b"a\n\n"}, "Response from 'n1': a\n"),
        ({"Type": "response", "From": "n\n", "Payload": None}, r"Response from 'n\n': "),
        ({"Type": "response", "From": "n", "Payload": b"\x1b\xff"}, r"Response from 'n': \x1b\xff"),
        ({"Type": "response", "From": "n", "Payload": "text"}, "Response from 'n': text"),
    ],
)
def test_an_answer_prints_its_sender_and_payload(answer, line):
    assert ctl_text.answer_text(answer) == line + "\n"


def test_keys_are_listed_with_the_number_of_members_that_have_them():
    answer = {"Keys": {"BBBB": 1, "AAAA": 2}, "NumNodes": 2}
    assert ctl_text.keys_text(answer) == "AAAA  [2/2]\nBBBB  [1/2]\n"
    assert ctl_text.failures_text({"n2": "no", "n10": "no\x1b"}) == (
        "failed:  n10  no\\x1b\nfailed:  n2   no\n"
    )
    assert ctl_text.failures_text({}) == ""


@pytest.mark.parametrize(
    ("member", "text"),
    [
        ({"Addr": b"\x7f\0\0\1", "Port": 17001}, "127.0.0.1:17001"),
        ({"Addr": bytes(10) + b"\xff\xff\x0a\0\0\7", "Port": 1}, "10.0.0.7:1"),
        ({"Addr": b"\xfd" + bytes(14) + b"\7", "Port": 7946}, "[fd00::7]:7946"),
        ({"Addr": "\x7f\0\0\1", "Port": 1}, "127.0.0.1:1"),
        ({"Addr": "\udcff\0\0\1", "Port": 1}, "255.0.0.1:1"),
        ({"Addr": b"\1\2\3", "Port": 1}, "?010203:1"),
        ({"Addr": None}, "?:0"),
        ({}, "?:0"),
    ],
)
def test_a_members_address_is_formatted_for_people(member, text):
    assert address_text(member) == text
