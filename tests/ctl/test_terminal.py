"""Members at a terminal: a heading, colours, and the same lines as in a pipe."""

import os
import pty
import re

import pytest

from serfd.ctl import output as ctl_text
from serfd.ctl import terminal as ctl_terminal
from tests.ctl.runs import member_map, started
from tests.fake_agent import RecordedAgent, frames

MEMBERS = [
    member_map("web1", Tags={"role": "web"}),
    member_map("b", Status="failed"),
    member_map("c", Status="left"),
    member_map("\x1b[31m", Status="leaving"),
    member_map("d", Status="odd"),
]


@pytest.mark.parametrize("detailed", [False, True])
def test_a_terminal_gets_a_heading_and_the_same_lines_as_a_pipe(detailed):
    screen = ctl_terminal.members_screen(MEMBERS, detailed=detailed, coloured=False)
    heading, rest = screen.split("\n", 1)
    assert heading.split() == ["NAME", "ADDRESS", "STATUS", "TAGS"] + detailed * [
        "PROTOCOL",
        "RANGE",
    ]
    piped = (ctl_text.detailed_text if detailed else ctl_text.members_text)(MEMBERS)
    # The column of tags is at least as wide as its heading.
    assert [line.split() for line in rest.splitlines()] == [
        line.split() for line in piped.splitlines()
    ]


def test_a_terminal_gets_the_health_instead_of_the_reserved_tags():
    own = {"svc~": "1abc", "deploy~web": "no-instance"}
    members = [
        member_map("a", Tags={"health": "passing", **own}),
        member_map("b", Tags={"role": "web", **own}),
        member_map("c", Tags={"health": "maint", **own}),
        member_map("d", Tags={"health": "passing", **own}, Status="failed"),
        member_map("e", Tags={"health": "warning", **own}),
    ]
    healths = {"a": "critical", "b": "passing", "c": "maint", "d": "critical", "e": "critical"}
    instances = [{"Node": node, "ID": "web", "Health": it} for node, it in healths.items()]
    screen = ctl_terminal.members_screen(members, instances, detailed=False, coloured=False)
    assert [line.split()[3:] for line in screen.splitlines()] == [
        ["HEALTH", "TAGS"],
        ["web:critical", "health=passing"],
        ["passing", "role=web"],
        ["maint", "health=maint"],
        ["-", "health=passing"],
        ["web:critical", "health=warning"],
    ]
    assert "svc~=1abc" in ctl_terminal.members_screen(members, detailed=True, coloured=False)


def test_statuses_are_coloured_and_the_columns_stay_aligned():
    plain = ctl_terminal.members_screen(MEMBERS, detailed=False, coloured=False)
    coloured = ctl_terminal.members_screen(MEMBERS, detailed=False, coloured=True)
    assert re.sub(r"\x1b\[\d+m", "", coloured) == plain
    for code, status in ((32, "alive"), (33, "leaving"), (2, "left"), (31, "failed")):
        assert f"\x1b[{code}m{status}\x1b[0m" in coloured
    assert coloured.startswith("\x1b[1mNAME ")
    assert "\\x1b[31m  " in coloured


def test_without_members_only_the_heading_is_printed():
    assert ctl_terminal.members_screen([], detailed=False, coloured=False).count("\n") == 1


@pytest.mark.parametrize(
    ("environment", "wants"),
    [
        ({}, True),
        ({"NO_COLOR": ""}, True),
        ({"NO_COLOR": "1"}, False),
        ({"TERM": "dumb"}, False),
        ({"TERM": "xterm"}, True),
    ],
)
def test_colours_can_be_turned_off(environment, wants, monkeypatch):
    for name in ("NO_COLOR", "TERM"):
        monkeypatch.delenv(name, raising=False)
    for name, value in environment.items():
        monkeypatch.setenv(name, value)
    assert ctl_terminal.wants_colour() is wants


def test_a_terminal_gets_colours_from_the_whole_program():
    ours, theirs = pty.openpty()
    answers = frames("go-members-filtered-empty", "server")
    environment = {**os.environ, "TERM": "xterm"}
    environment.pop("NO_COLOR", None)
    with (
        RecordedAgent(answers, hangs_up=True) as agent,
        started("members", "-rpc-addr", agent.address, stdout=theirs, env=environment) as child,
    ):
        assert child.wait(60) == 0
    os.close(theirs)
    text = os.read(ours, 65536).decode()
    os.close(ours)
    assert text.startswith("\x1b[1mNAME  ADDRESS")
    assert "n1    127.0.0.1:17001  \x1b[32malive\x1b[0m   dc=east,role=web\r\n" in text
