"""Mirrors: users' plugins and scripts that add members and remove them, with `resync_members`.

Each keeps a list of names and one of addresses by running the simulated program `./mirror`, which
fails or hangs at times.
"""

from collections import defaultdict
from pathlib import Path

from twisted.internet.defer import Deferred

from serfd.events import MemberEvent, MemberEventKind, ip_text
from serfd.sim.faults import Kind
from serfd.sim.truth import ALL
from serfd.system.subprocesses.process import ProcessResult
from tests.sweep.audits import ORDERLY, RECOVERY, STARTUP, Complaint

PROGRAM = "./mirror"
REFUSAL = "OSError: the mirror refuses"
"""The last line of the tracebacks that the plugin causes on purpose."""
FOLDER = str(Path(__file__).with_name("plugins"))
LIMIT = 120.0
"""Seconds after the last fault until each mirror must be exact."""
KINDS = (
    "daemon",
    "daemon with updates",
    "process",
    "process with updates",
    "process with a list in memory",
    "scripts",
)
TAKES = {"add": 0.05, "update": 0.05, "remove": 2.0, "clear": 0.05}
"""Seconds for which the program runs after it has changed the list. A return can overtake that."""
HANG = 8.0
"""Seconds after which a call that hangs is ended."""
_REMOVED = "mirror removed"


def draw(plan, rng):
    """Return the kind of mirror of some machines, and the time, method and arguments of steps."""
    mirrors = dict(zip(rng.sample(plan.candidates, 3), rng.sample(KINDS, 3), strict=True))
    steps = []
    for key in mirrors:
        for _ in range(rng.randint(0, 2)):
            at = rng.uniform(0, plan.seconds - 1)
            seconds = rng.uniform(1, plan.seconds - at)
            verb, how = rng.choice(("add", "remove", "remove")), rng.choice(("fails", "hangs"))
            victim = rng.choice(("", rng.choice(plan.names)))
            method, *arguments = rng.choice(
                [("spoil_mirror", key, seconds, verb, how, victim)] * 3
                + [("remove_mirror", key, seconds), ("reload", key, "mirror"), ("kill_mirror", key)]
            )
            steps.append((at, method, tuple(arguments)))
    return mirrors, steps


def tables(plan, name, edits):
    """Return the table of a machine's mirror, if it has one."""
    if (kind := plan.mirrors.get(name)) is None or edits[_REMOVED]:
        return {}
    if kind == "scripts":
        handlers = [f"member-join={PROGRAM} add", f"member-leave,member-failed={PROGRAM} remove"]
        table = {"handlers": handlers, "timeout": f"{HANG}s", "queue": 1000 + edits["mirror"]}
        return {"script": {**table, "resync_members": True}}
    table = {"own_process": kind != "daemon", "forgets": "memory" in kind, "edit": edits["mirror"]}
    if "updates" in kind:
        table["plugin"] = "mirror_with_updates"
    return {"mirror": {**table, "hook_timeout": f"{HANG}s", "resync_members": True}}


class Mirrors:
    """The lists, which outlast the daemons. Each method that ends in `_mirror` is an action."""

    def __init__(self, fleet):
        self._fleet = fleet
        self.names = defaultdict(set)
        self.addresses = defaultdict(set)
        self.removals = []
        """The time and the process of each end that a mirror has handled, its name and address."""
        self._spoiled = []
        self._late = []

    def spoil_mirror(self, key, seconds, verb, how, victim):
        """Let `add` or `remove` fail or hang; with `victim`, only when it comes to that member.

        `update` fails together with either.
        """
        what = f"`{verb}` {how} for {victim or 'all'}, for {seconds:.1f} s"
        self._fleet.record.note(key, "has a bad mirror:", what)
        self._spoiled.append((key, verb, how, victim, self._fleet.now + seconds))

    def remove_mirror(self, key, seconds):
        fleet, machine = self._fleet, self._fleet.machines[key]

        def edit(by):
            machine.edits[_REMOVED] += by
            reload()

        def reload():
            if machine.takes_orders:
                fleet.reload(key, "")
            elif machine.daemon is not None:
                fleet.after(1.0, reload)

        fleet.record.note(key, "has no mirror", f"for {seconds:.1f} s")
        edit(1)
        fleet.after(seconds, edit, -1)

    def kill_mirror(self, key):
        machine = self._fleet.machines[key]
        for plugin in machine.daemon.plugins if machine.takes_orders else ():
            if plugin.name == "mirror" and plugin.child is not None:
                self._fleet.record.note(key, "loses the process of its mirror")
                plugin.child.kill("crashed")

    def run(self, key, verb, stdin):
        """Run the program: it changes the lists member by member, until it fails or hangs.

        A line has a name and an address; for `update`, also the address before.
        """
        fleet, names, addresses, how = self._fleet, self.names[key], self.addresses[key], ""
        if verb == "clear":
            names.clear()
            addresses.clear()
        for name, address, *more in (line.split("\t") for line in stdin.decode().splitlines()):
            if how := self._fault(key, verb, name):
                break
            fleet.record.note(key, f"mirror: {verb}", f"{name} at {address}")
            if verb == "remove":
                names.discard(name)
                addresses.discard(address)
                self.removals.append((fleet.now, fleet.processes[key], name, address))
            else:
                addresses.difference_update(more if verb == "update" else ())
                names.add(name)
                addresses.add(address)
        seconds = HANG + 1 if how == "hangs" else TAKES[verb]
        result = ProcessResult(1 if how else 0, b"", b"", timed_out=how == "hangs", seconds=seconds)
        ended = Deferred(lambda _: call.cancel())
        call = fleet.machines[key].daemon.reactor.callLater(seconds, ended.callback, result)
        return ended

    def unsettled(self, audit, calm_since):
        """Yield the mirrors that are not exact now, or were not `LIMIT` after the last fault."""
        fleet = self._fleet
        up = {process.key for process in fleet.running}
        addresses = {ip_text(process.addr) for process in fleet.running}
        for key in sorted(up & fleet.plan.mirrors.keys()):
            may_judge = not fleet.machines[key].daemon.agent.outages.doubt
            has_names = self.names[key] == up
            has, expected = (self.addresses[key], addresses) if has_names else (self.names[key], up)
            if audit.shares.judges("mirrors are exact", may_judge) and has != expected:
                what = f"{key} ({fleet.plan.mirrors[key]}) has {sorted(has)}"
                complaint = Complaint(fleet.now, f"mirror: {what}, expected {sorted(expected)}")
                if fleet.now < calm_since + LIMIT:
                    yield complaint
                elif not self._late:
                    self._late.append(complaint)
        yield from self._late

    def false_ends(self, audit):
        """Yield the ends that serfd has made up for members that ran, on a healthy network."""
        for at, process, name, address in self.removals:
            if any(since <= at and _ends(event, name) for since, event in process.events):
                continue
            is_calm = not audit.truth.during(at - RECOVERY, at, ALL - ORDERLY)
            audit.shares.count("made-up ends are true", judged=int(is_calm), cases=1, least=0.0)
            runs = any(
                (one.key, ip_text(one.addr)) == (name, address)
                and one.started_at + STARTUP < at < (one.ended_at or audit.end)
                for one in self._fleet.started
            )
            if is_calm and runs and name not in audit.truth.ailing(at, at, {Kind.LEAVE}):
                yield Complaint(at, f"false end: {process.key} has removed {name}, which runs")

    def _fault(self, key, verb, name):
        for who, spoiled, how, victim, until in self._spoiled:
            is_spoiled = who == key and verb in (spoiled, "update") and victim in ("", name)
            if is_spoiled and self._fleet.now < until:
                return how
        return ""


def _ends(event, name):
    return (
        isinstance(event, MemberEvent)
        and event.kind in (MemberEventKind.LEAVE, MemberEventKind.FAILED)
        and any(one.name == name for one in event.members)
    )
