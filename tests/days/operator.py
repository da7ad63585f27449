"""Plays a plan on real daemons, and notes in the record what it does."""

import time

from tests.days.hosts import NoAnswer
from tests.days.plan import MOVES, ORDERS, STOPS, Event, Pause, Step, other_role
from tests.days.record import Order, TakenStep
from tests.days.views import is_about_failed_events


class Operator:
    def __init__(self, hosts, record):
        self._hosts = hosts
        self._record = record
        self.story = []
        """A word for each event and step so far."""

    def start(self, hosts):
        for host in hosts:
            self._start(host)

    def play(self, agenda):
        for entry in agenda:
            match entry:
                case Event():
                    self._send(entry)
                case Step() if entry.what in ORDERS:
                    self._give_order(entry)
                case Step():
                    self._take(entry)
                case Pause():
                    time.sleep(entry.seconds)  # no condition: the seed has drawn this pause

    def _start(self, host):
        self._configure(host)
        self._hosts.start(host)

    def _configure(self, host):
        self._hosts.configure(host, revision=len(self._record.steps))

    def _send(self, event):
        self.story.append(str(event))
        self._record.events.append(event)
        self._record.sent_at[event.number] = time.time()
        if not self._hosts.serfctl(event.sender, "event", *event.arguments):
            raise NoAnswer(f"{event.sender} refuses event {event.number}")

    def _take(self, step):
        self._wait_for_gossip(step)
        self.story.append(str(step))
        taken = TakenStep(step.what, step.host, began=time.time())
        self._record.steps.append(taken)
        match step.what:
            case "join":
                self._start(step.host)
            case "leave":
                self._hosts.stop(step.host, "leave")
                self._hosts.wait_for_agreement()
            case "restart" | "kill":
                self._hosts.stop(step.host, step.what)
                for event in step.meanwhile:
                    self._send(event)
                self._start(step.host)
            case "reload":
                self._configure(step.host)
                self._hosts.serfctl(step.host, "reload")
            case "tag":
                self._change_role(step.host)
            case "retry":
                self._retry_or_skip(step, taken, states=["failed"], options=["-force"])
            case "skip":
                self._retry_or_skip(step, taken, states=["failed", "waiting", "running"])
        taken.ended = time.time()

    def _wait_for_gossip(self, step):
        """Let the events spread whose fate the step would leave to chance.

        Only its sender's memory keeps an event for the others, and a tag counts when it arrives.
        """
        latest_events = {event.sender: event for event in self._record.events}
        for sender, event in latest_events.items():
            stops_sender = step.what in STOPS and step.host == sender
            if stops_sender or step.what in ("leave", "tag"):
                self._wait_for_arrival(event)

    def _wait_for_arrival(self, event):
        sent_at = self._record.sent_at[event.number]
        # A member that has started since then may never hear of the event.
        if any(step.what in MOVES and step.began > sent_at for step in self._record.steps):
            return

        def has_event(host):
            return "ltime" in self._hosts.serfctl(host, "outcome", "-timeout=1ms", *event.arguments)

        others = self._hosts.members - {event.sender}
        self._hosts.wait_until(others, has_event, f"get event {event.number}")

    def _change_role(self, host):
        role = other_role(self._hosts.roles[host])
        self._hosts.roles[host] = role
        self._hosts.serfctl(host, "tags", f"-set=role={role}")
        self._hosts.wait_for_agreement()

    def _retry_or_skip(self, step, taken, states, options=()):
        listed = self._hosts.deliveries(step.host)
        rows = [row for row in listed if row.state in states and row.number]
        if not rows:
            return
        row = rows[int(step.luck * len(rows))]
        arguments = [f"-{step.what}={row.id}", *options, row.table]
        if self._hosts.serfctl(step.host, "deliveries", *arguments).get("done"):
            taken.table = row.table
            taken.number = row.number
            self.story[-1] += f":{row.table}:{row.number}"

    def _give_order(self, step):
        """Retry or skip on all members the events of a warning, or all those of its table."""
        self.story.append(str(step))
        problems = self._hosts.serfctl(step.host, "status", "-all")["problems"]
        subjects = sorted({it["subject"] for it in problems if is_about_failed_events(it)})
        choices = [subject.split(" ", 1) for subject in subjects]
        choices += [[table, "all"] for table in sorted({table for table, _ in choices})]
        if not choices:
            return
        table, wanted = choices[int(step.luck * len(choices))]
        order = Order(step.what.removesuffix("-all"), table, wanted, began=time.time())
        self._record.orders.append(order)
        self.story[-1] += f":{table}:{wanted}"

        # The reply has only ids. An event can fail between the two commands, but it is listed.
        numbers = {
            row.id: row.number
            for host in self._hosts.members
            for row in self._hosts.deliveries(host, table)
            if row.number  # an event that has ended before a restart has lost its payload
        }
        force = ["-force"] if order.action == "retry" else []
        arguments = ["-all", f"-{order.action}={wanted}", *force, table]
        done = self._hosts.serfctl(step.host, "deliveries", *arguments).get("done", {})
        ended = time.time()
        for host, ids in done.items():
            for number in filter(None, map(numbers.get, ids)):
                taken = TakenStep(order.action, host, order.began, ended, table, number)
                self._record.steps.append(taken)
