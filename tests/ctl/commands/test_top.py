"""`serfctl top`: the page, the thread that asks the agent, and the program at a terminal."""

import os
import pty
import signal
import termios
import time
from contextlib import contextmanager
from select import select

import pytest

from serfd.client.connection import Connection
from serfd.client.errors import ConnectionClosed
from serfd.ctl.commands.top import CHANGES_KEPT, AgentPoller, LastAnswer, page, urgency
from tests.ctl.runs import member_map, started
from tests.fake_agent import HELLO, RecordedAgent, reply

LIMIT = 60

# The page.


def shown(members=(), changes=(), *, width=80, height=24, first=0, silence=0, coloured=False):
    state = [("Agent:", "n1 at 10.0.0.1:1"), ("State:", "healthy"), ("Members:", "many")]
    view = LastAnswer(state, members, changes)
    text = page(view, width=width, height=height, first=first, silence=silence, coloured=coloured)
    return text.split("\n")


MANY = [member_map(f"web{n}", Tags={"role": "web" * 30}) for n in range(5000)]


def test_the_page_has_the_agents_state_the_members_and_the_latest_changes():
    lines = shown(
        [member_map("n2", Status="failed", Tags={"health": "critical"}), member_map("n1")],
        ["10:00:00  join     n2  10.0.0.1:1", "10:00:09  failed   n2  10.0.0.1:1"],
    )
    assert [" ".join(line.split()) for line in lines] == [
        "Agent: n1 at 10.0.0.1:1",
        "State: healthy",
        "Members: many",
        "NAME 1-2/2 ADDRESS STATUS HEALTH TAGS",
        "n2 10.0.0.1:1 failed critical health=critical",
        "n1 10.0.0.1:1 alive",
        "CHANGES (q quits, arrows and Page Down scroll the members)",
        "10:00:00 join n2 10.0.0.1:1",
        "10:00:09 failed n2 10.0.0.1:1",
    ]


@pytest.mark.parametrize("width", [1, 7, 80, 200])
@pytest.mark.parametrize("height", [1, 2, 3, 10, 24, 100])
def test_a_long_page_has_exactly_the_lines_of_the_terminal_and_no_longer_ones(width, height):
    changes = [f"{n} {'x' * 300}" for n in range(CHANGES_KEPT)]
    lines = shown(MANY, changes, width=width, height=height, silence=9)
    assert len(lines) == height
    assert max(map(len, lines)) <= width


def test_the_newest_changes_are_the_last_lines():
    lines = shown(MANY, [str(n) for n in range(50)])
    assert lines[-2:] == ["48", "49"]


def test_the_members_can_be_scrolled():
    lines = shown(MANY, first=4998)
    assert lines[3].startswith("NAME 4999-5000/5000  ")
    assert [line.split()[0] for line in lines[4:7]] == ["web4998", "web4999", "CHANGES"]


def test_names_and_tags_can_neither_control_the_terminal_nor_push_columns_off_it():
    hostile = "\x1b[2J\x9b\r\n\u202e" + "x" * 100
    tags = {"health": "\x1b]0;x\x07", "a\x1b": "\n"}
    lines = shown([member_map(hostile, Tags=tags)], coloured=False)
    assert all(line.isprintable() for line in lines)
    assert lines[4].startswith(
        "\\x1b[2J\\x9b\\r\\n\\u202exxxx…  10.0.0.1:1  alive   \\x1b]0;x\\x07  "
    )


def test_a_coloured_line_shows_the_same_characters():
    plain = shown(MANY, width=22)
    coloured = shown(MANY, width=22, coloured=True)
    assert plain != coloured
    for code in ("\x1b[1m", "\x1b[32m", "\x1b[0m"):
        coloured = [line.replace(code, "") for line in coloured]
    assert coloured == plain


def test_a_silent_agent_is_reported():
    assert shown(silence=12.3)[0].split() == [
        "Warning:",
        "the",
        "agent",
        "has",
        "not",
        "answered",
        "for",
        "12",
        "s",
    ]
    assert page(None, width=11, height=5, first=0, silence=0, coloured=True) == "Waiting for"


def test_members_with_problems_come_first_and_those_that_left_last():
    members = [
        member_map("e", Status="left"),
        member_map("d", Tags={"health": "passing"}),
        member_map("c"),
        member_map("z", Tags={"health": "warning"}),
        member_map("b", Status="leaving"),
        member_map("y", Status="failed"),
    ]
    assert [member["Name"] for member in sorted(members, key=urgency)] == list("ybzcde")


# The thread.


def stats(**serf):
    return {
        "agent": {"name": "n1"},
        "serf": {"members": "1", "failed": "0", "left": "0", **serf},
        "tags": {"health": "passing"},
    }


def change(kind, name):
    return reply(2, "", {"Event": f"member-{kind}", "Members": [member_map(name)]})


def wait_for(condition):
    deadline = time.monotonic() + LIMIT
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.01)  # between two looks at the condition


@pytest.mark.slow
def test_the_members_are_requested_again_only_after_a_change(monkeypatch):
    monkeypatch.setattr("serfd.ctl.commands.top.MEMBERS_PAUSE", 0)  # it grows with the load

    def members(seq, *names):
        return reply(seq, "", {"Members": [*map(member_map, names)]})

    answers = [
        HELLO, reply(2),
        reply(3, "", stats()), members(4, "n1"),
        reply(5, "", stats()),
        change("join", "n2"), reply(6, "", stats()), members(7, "n1", "n2"),
        reply(8, "", stats()),
        reply(9, "", stats(failed="1")), members(10, "n1"),
    ]  # fmt: skip
    with RecordedAgent(b"".join(answers), hangs_up=True) as agent:
        client = Connection(agent.address)
        poller = AgentPoller(client, interval=0.05)
        poller.start()
        poller.join(LIMIT)
        client.close()
    assert isinstance(poller.error, ConnectionClosed)
    assert agent.received.count(b"\xa7members") == 3
    assert poller.view is not None
    assert [member["Name"] for member in poller.view.members] == ["n1"]
    (line,) = poller.view.changes
    assert line.split()[1:] == ["join", "n2", "10.0.0.1:1"]


def test_the_state_includes_the_owners_if_the_agent_knows_them():
    figures = {**stats(), "agent": {"name": "n1", "version": "0.4.0"}}
    held = {"name": "backup", "state": "held", "holder": "db2"}
    listed = {"Resources": [held, {"name": "queue", "state": "unheld", "holder": ""}]}
    answers = [HELLO, reply(2), reply(3, "", figures), reply(4, "", {"Members": []})]
    with RecordedAgent(b"".join(answers) + reply(5, "", listed), hangs_up=True) as agent:
        client = Connection(agent.address)
        poller = AgentPoller(client, interval=0)
        poller.start()
        poller.join(LIMIT)
        client.close()
    assert ("Owners:", "queue unheld, backup on db2") in poller.view.state


def test_the_state_includes_the_health_tag_and_what_was_dropped():
    figures = stats(gossip_queue="3", dropped_broadcasts="4", dropped_input="5")
    answers = HELLO + reply(2) + reply(3, "", figures) + reply(4, "", {"Members": []})
    with RecordedAgent(answers, when=(b"stop", reply(5))) as agent:
        client = Connection(agent.address)
        poller = AgentPoller(client, interval=LIMIT)
        poller.start()
        wait_for(lambda: poller.view)
        poller.stop()
        assert not poller.is_alive()
        client.close()
    assert poller.error is None
    assert agent.received.endswith(b"\x81\xa4Stop\x02")
    assert poller.view is not None
    assert poller.view.state[-2:] == [
        ("Health tag:", "passing"),
        ("Gossip:", "3 rumours wait; dropped: 4 broadcasts, 5 inputs"),
    ]


# The program.

ANSWERS = HELLO + reply(2) + reply(3, "", stats()) + reply(4, "", {"Members": MANY[:30]})


class Terminal:
    """A terminal of 80 columns and 24 lines, and serfctl top in it."""

    def __init__(self, address):
        self.ours, self._theirs = pty.openpty()
        termios.tcsetwinsize(self._theirs, (24, 80))
        self.before = self.mode()
        ends = {"stdin": self._theirs, "stdout": self._theirs, "stderr": self._theirs}
        environment = {**os.environ, "TERM": "xterm"}
        self.child = started("top", "-rpc-addr", address, env=environment, **ends)

    def mode(self):
        return termios.tcgetattr(self._theirs)

    def resize(self, lines, columns):
        termios.tcsetwinsize(self._theirs, (lines, columns))

    def read_until(self, text):
        """Return what is printed until this text appears."""
        found = b""
        while text not in found:
            assert select([self.ours], [], [], LIMIT)[0], found
            found += os.read(self.ours, 65536)
        return found

    def close(self):
        self.child.kill()
        self.child.wait()
        os.close(self._theirs)
        os.close(self.ours)


@contextmanager
def terminal(answers, **options):
    with RecordedAgent(answers, **options) as agent:
        screen = Terminal(agent.address)
        try:
            yield screen
        finally:
            screen.close()


CLOSED = b"\x1b[?7h\x1b[?25h\x1b[?1049l"


@pytest.mark.slow
@pytest.mark.parametrize("end", ["q", signal.SIGINT, signal.SIGTERM])
def test_the_terminal_is_as_before_at_the_end(end):
    with terminal(ANSWERS) as screen:
        assert screen.read_until(b"NAME 1-").startswith(b"\x1b[?1049h\x1b[?25l\x1b[?7l")
        during = screen.mode()[3]
        assert during & termios.ISIG
        assert not during & (termios.ECHO | termios.ICANON)
        if end == "q":
            os.write(screen.ours, b"q")
        else:
            screen.child.send_signal(end)
        assert screen.read_until(CLOSED).endswith(CLOSED)
        assert screen.child.wait(LIMIT) == 0
        assert screen.mode() == screen.before


def test_the_screen_follows_keys_and_size_while_the_agent_is_silent():
    with terminal(ANSWERS) as screen:
        screen.read_until(b"NAME 1-")
        os.write(screen.ours, b"\x1b[B\x1b[B")
        screen.read_until(b"NAME 3-")
        os.write(screen.ours, b"k")
        screen.read_until(b"NAME 2-")
        screen.resize(50, 80)
        screen.read_until(b"NAME 2-30/30")


@pytest.mark.slow
def test_the_end_of_the_agent_is_reported_after_the_terminal_is_restored():
    with terminal(ANSWERS, hangs_up=True) as screen:
        assert CLOSED in screen.read_until(b"Remote side ended the connection!")
        assert screen.child.wait(LIMIT) == 1
        assert screen.mode() == screen.before


def test_without_a_terminal_other_commands_are_suggested(run):
    assert run("top") == (
        1,
        "",
        "serfctl top needs a terminal.\n"
        "For scripts: serfctl status -format json, serfctl members -watch.\n",
    )
