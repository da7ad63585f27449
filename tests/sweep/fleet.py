"""A simulated cluster in which every node is a daemon with plugins, and joins by itself."""

import json
from collections import Counter, defaultdict
from errno import EAGAIN
from math import inf
from random import Random

from twisted.internet.defer import Deferred, fail

from serfd.agent.joining import ClusterJoin
from serfd.base.errors import CommandError
from serfd.config.load import load
from serfd.events import MemberEvent, Status
from serfd.features.failover.feature import FailoverFeature
from serfd.sim.cluster import Cluster
from serfd.sim.faults import Fault, Kind
from serfd.sim.inflict import inflict
from serfd.sim.process import STARTS, End
from serfd.sim.truth import SHUTS_DOWN, Spell
from serfd.system.subprocesses.process import ProcessResult
from serfd.testing.virtual_daemon import VirtualDaemon
from serfd.testing.virtual_machine import EPOCH
from tests.sweep import links
from tests.sweep.audits import Span
from tests.sweep.clock_rates import NodeAtRate
from tests.sweep.deploys import Deploys
from tests.sweep.mirrors import Mirrors
from tests.sweep.mishaps import DISK, PROGRAM, Mishaps
from tests.sweep.outputs import File
from tests.sweep.ownership import TIMEOUT
from tests.sweep.plan import NAME, WARM_UP
from tests.sweep.stand_ins import SweptMachine

READ_EVERY = 10.0
"""Seconds after which a client asks a server again though the node's members have not changed."""
QUICK = 0.05
"""Seconds that a program takes unless the plan says otherwise."""


class Machine:
    """What outlives a daemon: its files, its programs, and the thing that it has taken."""

    def __init__(self, fleet, name, folder):
        self.name, self.folder = name, folder
        folder.mkdir()
        self.output = fleet.plan.output_of(name)
        self.edits = Counter()
        self.daemon = self.holding = self.following = self.listed = None
        self.is_ending = self.has_stored = False
        self._fleet = fleet
        self._read_when = None
        self._by_pid_file = {}

    @property
    def takes_orders(self):
        return self.daemon is not None and not self.is_ending and not self.daemon.reactor.is_held

    def config(self):
        return load([], flags=self._fleet.plan.settings(self.name, self.folder, self.edits))

    async def reload(self):
        change = await self.daemon.prepare_reload(self.config())
        await change()

    def settle(self):
        self._fleet.pass_time(1e-5)

    def read(self):
        """Return the backends that a client gets now."""
        agent = self.daemon.agent
        when = agent, agent.members_version, self._fleet.now // READ_EVERY
        if when != self._read_when or self.listed is None or isinstance(self.output, File):
            before, self.listed, self._read_when = self.listed, self.output.read(self), when
            if self.listed != before:
                shown = "(an error)" if self.listed is None else " ".join(sorted(self.listed))
                self._fleet.record.note(self.name, "lists", shown or "(nothing)")
        return self.listed

    def running_for(self, pid_file):
        last = self._by_pid_file.get(pid_file)
        return self._fleet.now - last.since if last and last.until == inf else None

    def run(self, program, pid_file, timeout):
        """Run a program on virtual time. It goes on while the daemon is paused or dead."""
        fleet, reactor = self._fleet, self.daemon.reactor
        if pid_file and self.running_for(pid_file) is not None:
            return fail(BlockingIOError(EAGAIN, "it is still running"))
        span = self._by_pid_file[pid_file] = Span(self.name, program, fleet.now)
        fleet.programs.append(span)
        if program in ("gained", "lost", "once", "up", "down", "rank"):
            fleet.record.note(self.name, "runs", f"`{program}`")
        if program == "once":
            # The runner has just logged the id; a full disk may have logged something since.
            lines = (record.getMessage() for _, record in reversed(fleet.log))
            announcement = next((it for it in lines if it.startswith("Running job 'once'")), "")
            fleet.once_runs.append((fleet.now, self.name, announcement))
        if program == "gained":
            self._take()
        if program == "up" and self.following is None:
            self.following = Span(self.name, "the follower", fleet.now)
            fleet.followings.append(self.following)
        output = b"%d" % fleet.plan.scores.get(self.name, 0) if program == "rank" else b""
        # Stopping a service that does not run takes no time.
        stops = self.holding if program == "lost" else None
        seconds = QUICK if program == "lost" and not stops else fleet.plan.takes.get(program, QUICK)
        mishap = fleet.mishaps.current(PROGRAM, self.name)
        how = mishap.about[1] if mishap and mishap.about[0] == program else ""
        span.has_failed, hangs = bool(how), how == "hangs"
        seconds = timeout if hangs else seconds

        def kill(_):
            span.until = min(span.until, fleet.now)

        def end():
            if span.until == inf:
                span.until = fleet.now
                if program == "gained":
                    self._take()  # again, if a `lost` has overtaken it
                if program == "lost" and stops is self.holding and not span.has_failed:
                    self._release()
                if program == "down":
                    self._release_follower()
                reactor.callLater(0, report)

        def report():
            if not ended.called:
                status = 1 if span.has_failed else 0
                ended.callback(ProcessResult(status, output, b"", timed_out=hangs, seconds=seconds))

        ended = Deferred(kill)
        fleet.after(seconds, end)
        return ended

    def lose_power(self):
        self._release()
        self._release_follower()
        for span in self._fleet.programs:
            if span.who == self.name:
                span.until = min(span.until, self._fleet.now)

    def _take(self):
        if self.holding is None:
            self.holding = Span(self.name, "the thing", self._fleet.now)
            self._fleet.holdings.append(self.holding)

    def _release_follower(self):
        if self.following is not None:
            self.following.until, self.following = self._fleet.now, None

    def _release(self):
        if self.holding is not None:
            self.holding.until, self.holding = self._fleet.now, None
            self._fleet.record.note(self.name, "no longer holds the thing")


class Fleet(Cluster):
    """Does to daemons what the simulator's faults do to nodes, and notes what the plugins do."""

    def __init__(self, plan, folder):
        super().__init__(0, plan.seed, snapshots=plan.snapshots, replay=f"seed {plan.seed}")
        self.plan = plan
        self.machines = {name: Machine(self, name, folder / name) for name in plan.names}
        self.programs, self.holdings, self.followings = [], [], []
        self.moves = []
        """For each move, its target and the time in which that has tried to get the resource."""
        self.moved = []
        """The same for the commands that have reported success, from their start to their end."""
        self.bids = []
        """The times at which machines asked for a lease in order to start its resource."""
        self.mishaps = Mishaps(self)
        self.deploys = Deploys(self)
        self.mirrors = Mirrors(self)
        self.without_state = set()
        """The processes whose predecessor could not store what it knew as a voter."""
        self.once_runs = []
        """The time, the machine and the line in its log, for each run of the job `once`."""
        self.listings = []
        """The time, and what machines list: each second all that answer, and a file whenever its
        daemon ends or is paused."""
        self.joined_at = {}
        """When each process had first exchanged states with another, to the next second."""
        self.sent = {}
        """The time and the sending process of each user event, by its payload."""
        self.posts = defaultdict(list)
        """Time and reporter of the accepted posts, by payload or name of the failed member."""
        self.log = []
        """The time and the record of what the plugins and their host have logged."""
        self.slow_links = []
        """The spells of `slow_link`, which excuse only the leases."""
        self.receiver_back_at = 0.0
        self.daemons = []
        """Those that ended too: collecting one would run the `finally` of its coroutines."""

    def boot(self):
        for name in self.plan.names:
            self.pass_time(self._rng.uniform(0, 1 / len(self.machines)))
            if name in self.plan.late:
                self.record.note(name, "leaves", "(it joins later)")
                self.interpreter.stop(super().start(name), End.LEFT)  # it has an address
                self.interpreter.snapshots.pop(name, None)
            else:
                self.start(name)

    def watch(self, seconds):
        """Let time pass, while clients read the backends."""
        for _ in range(round(seconds)):
            self.pass_time(1.0)
            for process in self.running:
                if process.machine.contact.standing.has_met:
                    self.joined_at.setdefault(process, self.now)
            lists = {key: one.read() for key, one in self.machines.items() if one.takes_orders}
            self.listings.append((self.now, lists))

    @staticmethod
    def met_at(process, other=""):
        """Return when a process first saw that other member, or any."""
        for at, event in process.events:
            if isinstance(event, MemberEvent) and any(
                one.name != process.name and other in ("", one.name) for one in event.members
            ):
                return at
        return inf

    @staticmethod
    def has_seen(process, gone):
        """Whether a process knew of one that has ended, and not only of an earlier one's leave."""
        news = [
            (at, one.status)
            for at, event in process.events
            if isinstance(event, MemberEvent) and at < gone.ended_at and gone.name != process.name
            for one in event.members
            if one.name == gone.name
        ]
        return any(status is not Status.LEFT or at > gone.started_at for at, status in news[-1:])

    def holders(self):
        return [key for key, one in self.machines.items() if one.holding and one.takes_orders]

    def note_ballot(self, key, ballot):
        if len(ballot.key) != 8:  # the webhook's `FalseAlarms` sends ballots too
            return
        # With `rank`, the winner of the lease is about to start until it has heard the scores.
        is_comparing = self.plan.scores and not self.machines[key].holding
        if ballot.duration > TIMEOUT and (is_comparing or not ballot.is_holding):
            self.bids.append(Span(key, "bid", self.now, self.now))
        if ballot.chosen_for and not ballot.is_holding:
            for move in [one for one in self.moves if one.who == key][-1:]:
                move.until = self.now

    def resolve(self, asker, host):
        """Return the machines behind a name."""
        if host != NAME:
            return [host]
        half = self.plan.half if self.now < WARM_UP else []
        return [name for name in self.machines if (name in half) == (asker in half)]

    def post(self, body):
        """Return the status with which the receiver of webhooks answers."""
        if self.now < self.receiver_back_at:
            return 503
        post = json.loads(body)
        for what in [one["name"] for one in post.get("members", ())] or [post["text"]]:
            self.posts[what].append((self.now, post["node"]))
            self.record.note(post["node"], "posts", f"{post['event']} {what}")
        return 200

    # The simulator's faults.

    def start(self, key, **where):
        machine = self.machines[key]
        self.config = config = machine.config()
        process = super().start(key, **where)
        if not machine.has_stored:
            self.without_state.add(process)
        process.node.clock_read(self.now, EPOCH + self.now)
        rng = Random(f"{self.seed} {process.number} joining")
        machine.daemon = daemon = VirtualDaemon(
            SweptMachine(self, process),
            config,
            lambda agent: ClusterJoin(agent, config, agent.reactor, rng=rng),
        )
        if key in self.plan.rates:
            process.node = NodeAtRate(process.node, daemon.reactor.rate)
        self.daemons.append(daemon)
        machine.is_ending = False

        async def begin():
            await daemon.start()
            await daemon.keep_joining()

        self._spawn(begin())
        return process

    def restart(self, key, **_):
        if self.machines[key].daemon is None:
            self.record.note(key, STARTS)
            self.start(key, address_of=self._next_address(key))

    def kill(self, key):
        self._end(key, End.CRASHED)
        if self.plan.loses_power:
            self.machines[key].lose_power()

    def pause(self, key, seconds):
        super().pause(key, seconds)
        self._read_last_file(key)
        process, reactor = self.processes[key], self.machines[key].daemon.reactor
        reactor.hold()
        self.after(seconds, lambda: process.is_running and reactor.release())

    def stop_daemon(self, key, *, leaves, back_after):
        machine = self.machines[key]
        machine.is_ending = True
        self.record.note(key, "leaves" if leaves else SHUTS_DOWN)

        async def stop():
            if leaves:
                await machine.daemon.leave()
            await machine.daemon.stop()
            self.after(0, self._end, key, End.LEFT if leaves else End.STOPPED)
            self.after(back_after, self.restart, key)

        self._spawn(stop())

    # The actions of operators.

    def restart_daemon(self, key, seconds):
        if self.machines[key].takes_orders:
            self.stop_daemon(key, leaves=False, back_after=seconds)

    def restart_holder(self, seconds):
        for key in self.holders():
            self.restart_daemon(key, seconds)

    def reload(self, key, changed):
        if (machine := self.machines[key]).takes_orders:
            self.record.note(key, "reloads", changed)
            kept = {each.name for each in machine.daemon.host.kept()}
            if changed != "owner" and key in self.plan.acting and "owner" not in kept:
                # Any reload replaces a plugin whose last one has failed.
                self.record.note(key, "reloads", "owner")
            machine.edits[changed] += 1
            self._spawn(machine.reload())

    def move(self, key, to):
        def succeeded(_):
            self.record.note(key, "has moved the thing to", to)
            self.moved.append(Span(to, "move", move.since, self.now))

        def failed(failure):
            if not failure.check(CommandError):
                self.after(0, failure.raiseException)
            self.record.note(key, "cannot move the thing:", failure.getErrorMessage())

        if self.machines[key].takes_orders:
            self.record.note(key, "moves the thing to", to)
            self.moves.append(move := Span(to, "move", self.now, self.now))
            FailoverFeature.of(self.machines[key].daemon.agent).resources.move(
                "db", to
            ).addCallbacks(succeeded, failed)

    def send_event(self, key):
        if self.machines[key].takes_orders:
            payload = f"alert-{len(self.sent)}"
            self.sent[payload] = self.now, self.processes[key]
            self.record.note(key, "sends", payload)
            self.user_event(key, "alert", payload.encode())

    def slow_link(self, seconds, key, rise):
        self.slow_links.append(Spell(Kind.SLOW, (key,), self.now, self.now + seconds))
        links.slow_link(self, seconds, key, rise)

    def stop_receiver(self, seconds):
        self.record.note("the receiver", "is down", f"for {seconds:.1f} s")
        self.receiver_back_at = self.now + seconds

    def spoil_file(self, key, deletes):
        if (file := self.machines[key].folder / "backends").exists():
            self.record.note(key, "loses its file")
            file.unlink() if deletes else file.write_text("# overwritten\n")

    def lose_rack(self, *keys):
        for key in keys:
            if self.machines[key].takes_orders:
                self.kill(key)

    def cut_off_during_start(self):
        """Let the holder start again, and lose its network just then: chance rarely does."""
        for key in self.holders():
            self.reload(key, "owner")
            self.after(self.plan.takes["lost"] + 0.1, self._cut_off, key)

    def crash_during(self, program, back_after):
        """Kill the holder's daemon while `gained` or `lost` runs, which goes on without it."""

        def crash(key):
            if self.machines[key].takes_orders:
                inflict(self, Fault(self.now, Kind.BOUNCE, (key,), lasts=back_after), None)

        for key in self.holders():
            self.reload(key, "owner")
            self.after(0.02 + (self.plan.takes["lost"] if program == "gained" else 0), crash, key)

    def cut_off_and_restart_voters(self):
        for key in self.holders():
            self._cut_off(key)
            for other in self.plan.candidates:
                if other != key:
                    self.restart_daemon(other, 0.2)

    # Steps.

    def _next_address(self, key):
        """Return the process whose address a machine takes at a restart; None for a new one.

        As with DHCP, a machine that moves gets an address that another has given up, if any has.
        """
        if key not in self.plan.movers:
            return self.processes[key]
        taken = {one.addr for one in self.processes.values()}
        return next((one for one in self.started if one.key != key and one.addr not in taken), None)

    def _cut_off(self, key):
        inflict(self, Fault(self.now, Kind.PARTITION, (key,), lasts=15.0), None)

    def _end(self, key, end):
        """End a process. None of its code runs any more, not even to clean up."""
        machine = self.machines[key]
        process = self.processes[key]
        machine.has_stored = end is not End.CRASHED and not self.mishaps.current(DISK, key)
        if end is End.STOPPED:
            process.node.stopping(self.now)
            self.interpreter.settle(process)
        self.interpreter.stop(process, end)
        if not machine.daemon.reactor.is_held:
            machine.daemon.reactor.hold()
        self._read_last_file(key)
        machine.daemon.end()
        machine.daemon = None

    def _read_last_file(self, key):
        """A daemon may have written since the last reading, and that file is what it must keep."""
        if isinstance((machine := self.machines[key]).output, File):
            self.listings.append((self.now, {key: machine.read()}))

    def _spawn(self, steps):
        running = Deferred.fromCoroutine(steps)
        running.addErrback(lambda failure: self.after(0, failure.raiseException))
