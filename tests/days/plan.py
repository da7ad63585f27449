"""What a seed determines: the hosts, their tables, and the operator's events, steps and pauses.

People cite seeds, so keep the order of the draws, and of the entries in the tables below.
"""

from dataclasses import dataclass
from random import Random

TURNS = 22
TURN_WEIGHTS = {
    "event": 13,
    "streak": 2,  # an event that succeeds, and then several that fail
    "reload": 2,
    "restart": 2,
    "kill": 2,
    "tag": 1,
    "move": 2,  # the last host leaves or joins
    "retry": 3,
    "skip": 2,
}
ORDERS = ("retry-all", "skip-all")
EVENING_TURNS = 6
EVENING_WEIGHTS = {"event": 4, "reload": 1, "restart": 1, "kill": 1, "retry-all": 3, "skip-all": 2}
ACT_WEIGHTS = {
    "ok": 8,
    "slow": 3,  # succeeds after a second
    "fail": 2,
    "quiet": 2,  # fails; a script writes nothing to stderr
    "later": 1,  # asks for another attempt, which a script cannot do
    "hang": 1,  # outlasts the timeout
    "crash": 1,  # ends the handler's process, or the receiver's connection
}
OPTIONS = {"event_retries": 1, "durable": True, "once": True, "wait": True, "own_process": False}
TABLES = {
    "my_hook": "own_process",
    "my_coro": "own_process",
    "my_script": "wait",
    "my_pair": "wait",
    "my_post": "once",
}
"""Each table, with the option that it may get besides those that all may get."""
HOOK_TABLES = ("my_hook", "my_coro")
PAGER = "my_pager"
"""A further table on every host. It notes the failures of members, and wants no user event."""

STOPS = ("restart", "kill", "leave")
CUTS = ("reload", *STOPS)
"""The steps that can cut a run off."""
MOVES = ("join", *STOPS)
"""The steps in which a member comes or goes."""


@dataclass(frozen=True)
class Event:
    number: int
    name: str
    """Scripts and the webhook have a filter for every name but `other`."""
    sender: str
    chosen: frozenset[str]
    owed: frozenset[str]
    """The chosen hosts that are members when the event is sent."""
    choice: tuple[str, ...] = ()
    """The option of serfctl that chooses the hosts, if any."""
    act: str = "ok"
    times: int = 1
    where: str = "any"

    @property
    def arguments(self):
        """The words for serfctl. The payload `7 fail 2 n1` makes event 7 fail twice on n1."""
        payload = f"{self.number} {self.act} {self.times} {self.where}"
        return [*self.choice, self.name, payload]

    def parts(self, table):
        """Return the parts of a table that want this event."""
        if table in HOOK_TABLES:
            return ["1"]
        if table == PAGER or self.name == "other":
            return []
        return ["1", "2"] if table == "my_pair" else ["1"]

    def __str__(self):
        return "".join([f"{self.number}={self.act}", *self.choice])


@dataclass(frozen=True)
class Step:
    what: str
    host: str
    luck: float = 0.0
    """From 0 to 1: which of the listed events or warnings a retry or a skip takes."""
    meanwhile: tuple[Event, ...] = ()
    """The events that others send while the host's daemon is down."""

    def __str__(self):
        return f"{self.what}:{self.host}"


@dataclass(frozen=True)
class Pause:
    seconds: float


@dataclass(frozen=True)
class Plan:
    roles: dict[str, str]
    """Each host's tag `role` in the morning."""
    tables: dict[str, dict[str, int | bool]]
    """The options of each table."""
    has_hangs: bool
    first_members: list[str]
    agenda: list[Event | Step | Pause]
    evening: list[Event | Step | Pause]
    """What follows the first quiet moment. It begins with an order."""
    has_programs: bool
    """Whether the hooks leave their work to a program, which they await."""

    @property
    def hosts(self):
        return list(self.roles)

    def __str__(self):
        programs = ", with programs" * (
            self.has_programs and bool(self.tables.keys() & HOOK_TABLES)
        )
        return f"{len(self.hosts)} host(s), {self.tables}{programs}:"


def draw_plan(seed):
    rng = Random(seed)
    hosts = ["n1", "n2", "n3"][: rng.choice([1, 2, 2, 3])]
    roles = {host: rng.choice(["web", "db"]) for host in hosts}
    tables = {table: _draw_options(rng, table) for table in rng.sample(list(TABLES), 3)}
    act_weights = ACT_WEIGHTS | {"hang": rng.choice([0, 2])}
    first_members = hosts[: rng.choice([2, 3])]
    agenda = _Agenda(rng, roles, first_members, act_weights)
    return Plan(
        roles=roles,
        tables=tables,
        has_hangs=act_weights["hang"] > 0,
        first_members=first_members,
        agenda=list(agenda.draw()),
        evening=list(agenda.draw_evening()),
        has_programs=rng.random() < 0.6,
    )


def other_role(role):
    return "db" if role == "web" else "web"


def _draw_options(rng, table):
    count = rng.choice([0, 0, 1, 2])
    keys = rng.sample(["event_retries", "durable", "once", TABLES[table]], count)
    return {key: OPTIONS[key] for key in keys if rng.random() < 0.7}


class _Agenda:
    """Draws one turn after the other, and follows the members and roles that result."""

    def __init__(self, rng, roles, members, act_weights):
        self._rng = rng
        self._roles = dict(roles)
        self._members = set(members)
        self._act_weights = act_weights
        self._last_host = list(roles)[-1]
        self._event_count = 0

    def draw(self):
        yield from self._turns(self._weighted(TURN_WEIGHTS, TURNS))

    def draw_evening(self):
        first = self._rng.choice(ORDERS)
        yield from self._turns([first, *self._weighted(EVENING_WEIGHTS, EVENING_TURNS)])

    def _turns(self, turns):
        for turn in turns:
            if turn == "event":
                [act] = self._weighted(self._act_weights, 1)
                yield self._any_event(act, senders=self._members)
            elif turn == "streak":
                yield from self._streak()
            else:
                yield self._step(turn)
            yield Pause(self._rng.choice([0, 0, 0.3, 1.5]))
        if self._last_host not in self._members:
            self._members.add(self._last_host)
            yield Step("join", self._last_host)
        yield self._event_for_all("ok", "last")

    def _weighted(self, weights, count):
        return self._rng.choices(list(weights), list(weights.values()), k=count)

    def _streak(self):
        failure = self._rng.choice(["fail", "quiet"])
        failures = [failure] * self._rng.randint(3, 6)
        for act in ["ok", *failures]:
            name = self._rng.choice(["deploy", "purge"])
            yield self._event_for_all(act, name)

    def _step(self, what):
        host = self._rng.choice(sorted(self._members))
        luck = self._rng.random()
        if what == "move":
            host = self._last_host
            what = self._move()
        elif what == "tag":
            self._roles[host] = other_role(self._roles[host])
        meanwhile = []
        others = self._members - {host}
        if what in ("restart", "kill") and others:
            meanwhile = [self._any_event("ok", senders=others) for _ in range(int(3 * luck))]
        return Step(what, host, luck, tuple(meanwhile))

    def _move(self):
        if self._last_host == "n1":
            return "kill"
        if self._last_host in self._members:
            self._members.remove(self._last_host)
            return "leave"
        self._members.add(self._last_host)
        return "join"

    def _any_event(self, act, senders):
        """Draw an event that may choose its hosts, and may act twice, or only on one host."""
        sender = self._sender(senders)
        target = self._rng.choice(sorted(self._members))
        role = self._roles[target]
        alike = {host for host in self._roles if self._roles[host] == role}
        for_all = ((), set(self._roles))
        by_name = ((f"-node={target}",), {target})
        by_tag = ((f"-tag=role={role}",), alike)
        choice, chosen = self._rng.choice([for_all] * 5 + [by_name, by_tag])
        times = self._rng.choice([1, 2]) if act in ("fail", "quiet") else 1
        where = self._rng.choice(["any", target])
        name = self._rng.choice(["deploy", "purge", "backup", "other"])
        return self._event(name, sender, chosen, choice=choice, act=act, times=times, where=where)

    def _event_for_all(self, act, name):
        """Draw an event that acts once on every host."""
        sender = self._sender(self._members)
        # Two draws without an effect, on which the meaning of every seed depends.
        self._rng.choice(sorted(self._members))
        self._rng.randrange(5)
        return self._event(name, sender, self._roles, act=act)

    def _sender(self, senders):
        senders = sorted(senders)
        return self._rng.choice([senders[0], *senders])

    def _event(self, name, sender, chosen, **details):
        self._event_count += 1
        chosen = frozenset(chosen)
        owed = chosen & self._members
        return Event(self._event_count, name, sender, chosen=chosen, owed=owed, **details)
