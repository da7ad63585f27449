"""Seeded stories for `once`, in which faults overlap.

    .venv/bin/python -m tests.plugin_host.once.stories FIRST LAST

Each fault begins at a random moment, without waiting for the one before to be noticed. A story is
judged by its *witnesses*: the members with a working hook that run at its end.

- Every event that a witness has seen had a successful call. Only a member that was cut off itself
  may keep quiet about the failure and return of one that ran all the time, and one that
  starts about the members that it finds.
- The last call about each member's presence, and about its tags, is true. Nobody can correct a
  call of a member that has died without telling anybody; those are counted apart.
"""

import logging
import sys
from collections import Counter
from contextlib import ExitStack
from random import Random
from typing import NamedTuple

from twisted.internet.defer import Deferred

from serfd.events import MemberEvent, Status, UserEvent
from serfd.hooks import RetryLater, hookimpl
from serfd.testing import SerfCluster
from serfd.testing.virtual_daemon import JoinOnce, VirtualDaemon
from serfd.testing.virtual_machine import VirtualMachine
from tests.plugin_host.stories.machine import seeded_latency

STEPS = "event event tags tags crash crash leave start start start cut lossy slow pause reload"
KINDS = ("join", "leave", "failed", "update")
PRESENCE = {Status.ALIVE: "join", Status.LEFT: "leave", Status.FAILED: "failed"}


class Fact(NamedTuple):
    kind: str
    name: str
    role: str = ""


def fact_of(kind, member):
    return Fact(kind, member.name, member.tags.get("role", "") if kind == "update" else "")


class Story:
    def __init__(self, seed):
        self.seed, self.rng = seed, (rng := Random(seed))
        self.names = [f"n{number + 1}" for number in range(rng.randint(2, 6))]
        self.hosts = [name for name in self.names if name == "n1" or rng.random() < 0.85]
        self.broken = rng.choice(self.hosts) if rng.random() < 0.25 else ""
        self.postpones = rng.random() < 0.3
        self.hook_time = rng.choice([0, 0.3, 3])
        self.kinds = KINDS if rng.random() < 0.75 else ("failed",)
        self.table = {
            "once": True,
            "durable": rng.random() < 0.4,
            "own_process": rng.random() < 0.2,
            "event_retries": rng.choice([0, 0, 2]),
        }
        self.calls = []
        """Each successful call's fact, with the process that made it."""
        self.seen, self.owed = {}, {}
        """By process, the facts that it has seen, and those of them that must get a call."""
        self.disturbed = set()
        """The simulator cannot apply loss, or a delay of one member, twice at a time."""
        self.diary = []

    def plugin(self):
        async def handle(agent, facts):
            process = self.sim.processes[agent.name]
            if self.hook_time:
                await agent.sleep(self.hook_time)
            if agent.name == self.broken:
                raise RetryLater(0.5) if self.postpones else OSError("no ticket system")
            if process.is_running:
                self.calls += [(fact, process) for fact in facts]
                self.note(agent.name, "handles", *facts)

        def hook_for(kind):
            async def hook(self, agent, members):
                await handle(agent, [fact_of(kind, each) for each in members])

            return hookimpl(hook)

        async def user_event(self, agent, event):
            await handle(agent, [Fact("user", event.name)])

        hooks = {f"member_{kind}": hook_for(kind) for kind in self.kinds}
        return type("Tickets", (), {"user_event": hookimpl(user_event), **hooks})

    def note(self, *words):
        self.diary.append(" ".join([f"{self.sim.now:7.2f}", *map(str, words)]))

    def observe(self, name):
        process, agent = self.sim.processes[name], self.node(name).daemon.agent
        seen, owed = self.seen.setdefault(process, []), self.owed.setdefault(process, [])
        # A member need not report those that were there before its start.
        members = [member for each in self.sim.running for member in each.node.members()]
        missed = {it.name for it in members if it.status is Status.ALIVE}
        missed -= {it.name for it in process.node.members()}

        def happened(event):
            if isinstance(event, UserEvent):
                seen.append(Fact("user", event.name))
                owed.append(seen[-1])
            elif isinstance(event, MemberEvent):
                before = {each.name: each.tags for each in event.before}
                for member in event.members:
                    if before.get(member.name) != member.tags:
                        changed(event.name.removeprefix("member-"), member)

        def changed(kind, member):
            if member.since is None:
                missed.discard(member.name)
            is_own = member.name == name and kind != "update"
            if kind not in self.kinds or is_own or (kind == "join" and member.since is None):
                return
            seen.append(fact := fact_of(kind, member))
            self.note(name, "sees", fact, agent.trust.value)
            if kind == "failed" and not agent.trust and self.sim.processes[member.name].is_running:
                missed.add(member.name)
            elif kind == "join" and member.name in missed:
                missed.remove(member.name)
            else:
                owed.append(fact)

        agent.subscribe(happened)

    # The steps. The kit's own methods would wait until the cluster is calm again.

    def node(self, name):
        return self.cluster._hosts.node(name)

    def start(self, name):
        process = self.sim.restart(name)
        if node := self.node(name):
            machine, config = VirtualMachine(self.sim, process), node._with(node._tables)
            node._daemon = VirtualDaemon(machine, config, lambda agent: JoinOnce(agent, []))
            Deferred.fromCoroutine(node.daemon.start())
            self.observe(name)

    def end(self, name, *, leaves):
        node = self.node(name)
        if leaves and node:
            node.leave()
            node.stop()
        elif leaves:
            self.cluster._wait.command(self.sim.leave(name))
        else:
            self.sim.kill(name)
            if node:
                node.end()

    def reload(self, name, number):
        async def replace():
            change = await node.daemon.prepare_reload(node._with({"tickets": table}))
            await change()

        node = self.node(name)
        table = {**node._tables["tickets"], "hook_timeout": f"{31 + number}s"}
        Deferred.fromCoroutine(replace())

    def pause(self, name, seconds):
        self.sim.pause(name, seconds)
        if node := self.node(name):
            node.daemon.reactor.hold()
            self.sim.after(seconds, node.daemon.reactor.release)

    def disturb(self, disturbance, seconds):
        stack = ExitStack()
        stack.enter_context(disturbance)
        self.sim.after(seconds, stack.close)
        self.calm_at = max(self.calm_at, self.sim.now + seconds)

    def step(self, verb, number):
        sim, rng = self.sim, Random(f"{self.seed} {number}")
        awake = sorted(each.key for each in sim.running if not each.is_paused)
        down = [name for name in self.names if not sim.processes[name].is_running]
        if not (candidates := down if verb == "start" else awake):
            return
        name, seconds = rng.choice(candidates), rng.choice([3, 10, 25, 90])
        island = {name, rng.choice([name, *awake])}
        self.note("STEP", verb, sorted(island) if verb == "cut" else name, seconds)
        match verb:
            case "event":
                for part in range(rng.randint(1, 3)):
                    sim.user_event(name, f"{number}.{part}", b"")
            case "tags":
                sim.update_tags(name, {"role": rng.choice("ab")})
            case "crash" | "leave" if len(awake) > 1:
                self.end(name, leaves=verb == "leave")
            case "start":
                self.start(name)
            case "cut":
                self.disturb(sim.partition(island), seconds)
            case "lossy" if "lossy" not in self.disturbed:
                self.disturbed.add("lossy")
                self.disturb(sim.lossy(0.1), seconds)
            case "slow" if name not in self.disturbed:
                self.disturbed.add(name)
                self.disturb(sim.slow(name, 0.3), seconds)
            case "pause":
                self.pause(name, min(seconds, 25))
            case "reload" if name in self.hosts:
                self.reload(name, number)

    def play(self):
        """Return the counts of calls and of faults."""
        cluster = SerfCluster(len(self.names), seed=self.seed, disable_coordinates=True)
        with seeded_latency(self.seed), cluster.errors_allowed(), cluster:
            self.cluster, self.sim, self.calm_at = cluster, cluster.simulation, 0
            cluster.load(self.plugin(), on=self.hosts, **self.table)
            cluster.run(10)
            for name in self.hosts:
                self.observe(name)
            for number in range(self.rng.randint(6, 16)):
                self.step(self.rng.choice(STEPS.split()), number)
                cluster.run(self.rng.choice([0.01, 0.5, 2, 6, 15]))
            cluster.run(max(0, self.calm_at - cluster.now))
            for _ in range(20):
                length = len(self.diary)
                cluster.run(70)
                if length == len(self.diary):
                    return self.judge()
            raise AssertionError("the calls do not end")

    def judge(self):
        witnesses = [it for it in self.seen if it.is_running and it.key != self.broken]
        made, owed, seen = Counter(fact for fact, _ in self.calls), Counter(), Counter()
        for process, facts in self.seen.items():
            seen |= Counter(facts)
            owed |= Counter(self.owed[process] if process in witnesses else ())
        counts = Counter(calls=made.total(), repeated=(made - seen).total())
        for fact in (owed - made).elements():
            self.note("LOST", fact)
            counts["lost"] += 1
        last = {(fact.name, fact.kind == "update"): (fact, by) for fact, by in self.calls}
        for fact, caller in last.values() if self.kinds == KINDS else ():
            if fact.kind != "user" and self.is_false(fact, witnesses):
                fault = "false" if caller.is_running else "false by the dead"
                self.note(fault.upper(), fact)
                counts[fault] += 1
        return counts

    def is_false(self, fact, witnesses):
        """Whether a witness has seen the subject change, and none sees it as the fact says."""
        if fact.kind == "leave" and not self.sim.processes[fact.name].is_running:
            return False  # those that were cut off from it take it for failed
        views = set()
        for process in witnesses:
            if member := process.node.member(fact.name):
                kind = "update" if fact.kind == "update" else PRESENCE[member.status]
                views.add(fact_of(kind, member))
        has_seen = any(view in self.seen[process] for view in views for process in witnesses)
        return has_seen and fact not in views


def main(first, last):
    logging.getLogger().addHandler(logging.NullHandler())
    totals = Counter()
    for seed in range(first, last + 1):
        story = Story(seed)
        totals += (counts := story.play())
        if first == last:
            print(story.hosts, story.broken, story.table, *story.diary, sep="\n")
        if counts.keys() - {"calls", "repeated"}:
            print(seed, dict(counts), flush=True)
    print(dict(totals))
    return bool(totals["lost"] or totals["false"])


if __name__ == "__main__":
    sys.exit(main(*map(int, sys.argv[1:])))
