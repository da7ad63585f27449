"""`top`: the agent, its members and their changes on one screen, until q or Ctrl-C.

A thread asks the agent, so that the screen obeys keys and resizing even while no answer comes.
"""

from __future__ import annotations

import os
import signal
import sys
import termios
import tty
from collections import deque
from functools import partial
from select import select
from textwrap import wrap
from threading import Event, Thread
from time import monotonic, strftime
from typing import NamedTuple
lazy from collections.abc import Mapping, Sequence
lazy from typing import Any

from serfd.base.text import cut, escape_line
from serfd.client.commands import CHANGES, resources
from serfd.client.errors import ConnectionClosed
from serfd.ctl.agent_output import report_of, status_of, status_rows
from serfd.ctl.commands.live import ended, stop_streams
from serfd.ctl.invocation import CommandFailure, connect, render, say
from serfd.ctl.output import change_text, columns, member_name, member_rows
from serfd.ctl.service_output import instances_of, service_rows
from serfd.ctl.terminal import health_of, table, wants_colour, with_health
lazy from serfd.client.connection import Connection
lazy from serfd.config.options import Parsed

INTERVAL = 1.0
"""Seconds between two questions to the agent."""
REDRAW_INTERVAL = 0.2
"""Seconds after which the screen shows a new answer, or follows a new size, at the latest."""
MEMBERS_PAUSE = 20
"""The pause between two requests for the members, as a multiple of the time that the last one
took."""
OWNERS_INTERVAL = 3.0
"""Seconds between two lists of resources, for each of which the agent asks other members."""
GOODBYE_TIME_MAX = 1.0
"""Seconds that the agent has to end the stream, before the connection is closed anyway."""
SILENCE_SHOWN = 3 * INTERVAL
"""Seconds without an answer after which the screen says so."""
CHANGES_KEPT = 200
PROBLEM_LINES = 3
"""Lines for the cause of one problem."""

_HEADINGS = ("ADDRESS", "STATUS", "HEALTH", "TAGS")
_PROBLEM_HEADINGS = {"error": "Error:", "warning": "Warning:"}
_LINE_KEYS = {b"\x1b[A": -1, b"\x1bOA": -1, b"k": -1, b"\x1b[B": 1, b"\x1bOB": 1, b"j": 1}
"""The keys that scroll by a line, with their directions: the arrows, k and j."""
_PAGE_KEYS = {b"\x1b[5~": -1, b"b": -1, b"\x1b[6~": 1, b" ": 1}

_ENTER_FULL_SCREEN = "\x1b[?1049h\x1b[?25l\x1b[?7l"
"""Also hides the cursor, and turns off line wrapping, which a wide character could trigger."""
_LEAVE_FULL_SCREEN = "\x1b[?7h\x1b[?25h\x1b[?1049l"


def top(given: Parsed) -> str:
    """Show the screen until its user has seen enough."""
    if not (sys.stdin.isatty() and sys.stdout.isatty()) or os.environ.get("TERM") == "dumb":
        raise CommandFailure(
            "serfctl top needs a terminal.\n"
            "For scripts: serfctl status -format json, serfctl members -watch."
        )
    client = connect(given, "")
    poller = AgentPoller(client)
    poller.start()
    keyboard = sys.stdin.fileno()
    before = termios.tcgetattr(keyboard)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        tty.setcbreak(keyboard)
        _forbid_suspending(keyboard)
        say(_ENTER_FULL_SCREEN)
        _show(poller, keyboard)
    except KeyboardInterrupt:
        pass
    except ConnectionClosed:
        raise ended("connection") from None
    finally:
        say(_LEAVE_FULL_SCREEN)
        termios.tcsetattr(keyboard, termios.TCSAFLUSH, before)
        poller.stop()
        client.close()
    return ""


def _forbid_suspending(keyboard: int) -> None:
    """Make Ctrl-Z a key like others: the shell would get the terminal as it is now."""
    mode = termios.tcgetattr(keyboard)
    mode[6][termios.VSUSP] = bytes([os.fpathconf(keyboard, "PC_VDISABLE")])
    termios.tcsetattr(keyboard, termios.TCSANOW, mode)


def _show(poller: AgentPoller, keyboard: int) -> None:
    """Draw until q is pressed. Raises the poller's error if it has one."""
    coloured = wants_colour()
    first = 0
    drawn: tuple[str, int, int] | None = None
    while poller.is_alive():
        # A terminal that does not know its size reports 0.
        width, height = os.get_terminal_size()
        width = width or 80
        height = height or 24
        silence = monotonic() - poller.answered
        write = partial(
            page,
            width=width,
            height=height,
            first=first,
            silence=silence if silence > SILENCE_SHOWN else 0,
            coloured=coloured,
        )
        text = render(write, poller.view)
        if (text, width, height) != drawn:
            drawn = text, width, height
            # Every line is cleared, also those below the text.
            text += "\n" * (height - 1 - text.count("\n"))
            say("\x1b[H\x1b[K" + text.replace("\n", "\n\x1b[K"))
        if select([keyboard], [], [], REDRAW_INTERVAL)[0]:
            keys = os.read(keyboard, 1024)
            if b"q" in keys or not keys:
                return
            first += sum(keys.count(key) * step for key, step in _LINE_KEYS.items())
            first += sum(keys.count(key) * step for key, step in _PAGE_KEYS.items()) * (height // 3)
            first = max(0, min(first, len(poller.view.members) - 1 if poller.view else 0))
    if poller.error is not None:
        raise poller.error


class LastAnswer(NamedTuple):
    """What the agent last answered."""

    state: Sequence[tuple[str, str]]
    """Headings and values about the agent itself."""
    members: Sequence[Mapping[str, Any]]
    """All members, in the order of `urgency`."""
    changes: Sequence[str]
    """The latest changes of members, a line for each, the newest last."""


class AgentPoller(Thread):
    """Asks the agent again and again; `view` is replaced by each answer."""

    def __init__(self, client: Connection, interval: float = INTERVAL) -> None:
        super().__init__(daemon=True)
        self.view: LastAnswer | None = None
        self.answered = monotonic()
        """When `view` was replaced, or this object created."""
        self.error: Exception | None = None
        """What ended the thread, unless it was `stop`."""
        self._client = client
        self._interval = interval
        self._stopped = Event()
        self._changes: deque[str] = deque(maxlen=CHANGES_KEPT)
        self._members: list[dict[str, Any]] = []
        self._instances: list[dict[str, Any]] = []
        self._counts_when_fetched: list[str | None] = []
        """Empty if the members have changed since."""
        self._members_due = self._owners_due = 0.0
        self._owners: list[tuple[str, str]] = []

    def run(self) -> None:
        """Ask until `stop` is called or an error occurs."""
        try:
            stream = self._client.start("stream", {"Type": CHANGES})
            while not self._stopped.is_set():
                self._ask()
                self._stopped.wait(self._interval)
            stop_streams(self._client, [stream])
        except Exception as error:  # noqa: BLE001 - the main thread raises it
            self.error = error

    def stop(self) -> None:
        """End the thread and its stream; an agent that does not answer is not waited for."""
        self._stopped.set()
        self.join(GOODBYE_TIME_MAX)

    def _ask(self) -> None:
        """Ask for the agent's state, and for the members and resources if due; update `view`."""
        stats = self._client.stats()
        now = strftime("%H:%M:%S")
        for record in self._client.take_records():
            lines = render(change_text, now, record).splitlines()
            self._changes.extend(lines)
            self._counts_when_fetched = []
        counts = [stats.get("serf", {}).get(name) for name in ("members", "failed", "left")]
        # The list of members may be large, so it is fetched only after a change: other counts, or
        # an event on the stream.
        if counts != self._counts_when_fetched and monotonic() >= self._members_due:
            asked = monotonic()
            members = self._client.members()
            self._instances = render(instances_of, self._client, stats)
            self._members = render(_listed, members, self._instances)
            self._counts_when_fetched = counts
            self._members_due = monotonic() + MEMBERS_PAUSE * (monotonic() - asked)
        report = render(report_of, self._client, stats)
        state = render(_state, stats, self._members, report, self._instances)
        self._publish(state)
        if monotonic() >= self._owners_due and render(_knows_resources, stats):
            self._owners = render(_owner_rows, self._client.ask(resources()))
            self._owners_due = monotonic() + OWNERS_INTERVAL
            self._publish(state)

    def _publish(self, state: Sequence[tuple[str, str]]) -> None:
        place = [heading for heading, _ in state].index("Members:") + 1
        rows = [*state[:place], *self._owners, *state[place:]]
        self.view = LastAnswer(rows, self._members, list(self._changes))
        self.answered = monotonic()


def _knows_resources(stats: Mapping[str, Mapping[str, str]]) -> bool:
    """Whether the agent knows the command `resources`; Serf would hang up on it."""
    return "version" in stats["agent"]  # Serf's agents report none


def _owner_rows(found: Mapping[str, Any]) -> list[tuple[str, str]]:
    """Return one row for all resources; those that are not simply held come first."""
    texts = []
    for resource in sorted(found["Resources"], key=lambda listed: listed["state"] == "held"):
        state = "" if resource["state"] == "held" else f" {resource['state']}"
        texts.append(
            resource["name"] + state + (f" on {resource['holder']}" if resource["holder"] else "")
        )
    return [("Owners:", ", ".join(texts))] if texts else []


def _listed(
    members: Sequence[Mapping[str, Any]], instances: Sequence[Mapping[str, Any]]
) -> list[dict[str, Any]]:
    """Return the members in order, as `with_health` prepares them."""
    return sorted(with_health(members, instances), key=urgency)


def urgency(member: Mapping[str, Any]) -> tuple[int, str]:
    """A sort key: members with problems first, those that have left last; then by name."""
    ranks = {"failed": 0, "leaving": 1, "alive": 3, "left": 4}
    rank = ranks.get(member["Status"], 0)
    if rank == 3 and health_of(member) not in ("", "passing"):
        rank = 2
    return rank, member_name(member)


def _state(
    stats: Mapping[str, Mapping[str, str]],
    members: Sequence[Mapping[str, Any]],
    report: Mapping[str, Any],
    instances: Sequence[Mapping[str, Any]],
) -> list[tuple[str, str]]:
    """Return the rows of `serfctl status`, and figures that change all the time."""
    status = status_of(stats, members, report, instances)
    rows = status_rows(status, at_terminal=True)
    serf = stats["serf"]
    problems = [
        (_PROBLEM_HEADINGS[finding["severity"]], escape_line(finding["cause"]))
        for finding in status.get("findings", ())
    ]
    # A small screen cuts the last rows off, so these come before the figures.
    place = [heading for heading, _ in rows].index("Members:") + 1
    rows[place:place] = problems + service_rows(status)
    health = stats.get("tags", {}).get("health")
    if health:
        rows.append(("Health tag:", health))
    if "gossip_queue" in serf:  # Serf's agents do not report these
        rows.append(
            (
                "Gossip:",
                f"{serf['gossip_queue']} rumours wait; dropped: {serf['dropped_broadcasts']} "
                f"broadcasts, {serf['dropped_input']} inputs",
            )
        )
    return rows


def _wrapped(state: Sequence[tuple[str, str]], width: int) -> list[tuple[str, str]]:
    """Break the causes of problems into at most `PROBLEM_LINES` lines.

    A longer cause loses its middle, because its end may have a program's output.
    """
    room = max(20, width - max(len(heading) for heading, _ in state) - 3)
    rows = []
    for heading, text in state:
        lines = wrap(text, room) if heading in _PROBLEM_HEADINGS.values() else [text]
        if len(lines) > PROBLEM_LINES:
            lines = [lines[0] + "…", *lines[1 - PROBLEM_LINES :]]
        rows += [("" if number else heading, line) for number, line in enumerate(lines)]
    return rows


def page(
    view: LastAnswer | None, *, width: int, height: int, first: int, silence: float, coloured: bool
) -> str:
    """Return at most `height` lines of at most `width` characters, without a final newline.

    `view` is None until the agent has answered. The list of members begins at the index `first`.
    `silence` is the seconds since the last answer if the next is late, and otherwise 0.
    """
    if view is None:
        return "Waiting for the agent to answer ... (q quits)"[:width]
    state = _wrapped(view.state, width)
    if silence:
        state.insert(0, ("Warning:", f"the agent has not answered for {silence:.0f} s"))
    lines = [line[:width] for line in columns(state).splitlines()[: height // 2]]
    lines_left = height - len(lines)
    # The changes get a third of the lines, if they need so many.
    room = max(0, lines_left - 1 - min(lines_left // 3, 1 + len(view.changes)))
    shown = view.members[first : first + room]
    # Only the visible members are formatted: there may be thousands.
    heading = f"NAME {first + 1}-{first + len(shown)}/{len(view.members)}"
    rows = [(heading, *_HEADINGS)]
    for member in shown:
        ((name, address, status, tags),) = member_rows([member])
        name = cut(name, width // 3)
        rows.append((name, address, status, escape_line(health_of(member)), tags))
    lines += table(rows, coloured=coloured, width=width).splitlines()
    lines.append("CHANGES  (q quits, arrows and Page Down scroll the members)"[:width])
    room = max(0, height - len(lines))
    lines += [line[:width] for line in view.changes[-room:]] if room else []
    return "\n".join(lines[:height])
