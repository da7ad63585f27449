"""Seeded stories in which a plugin with `resync_members` must end up with the live members.

    .venv/bin/python -m tests.plugin_host.resync.resync_stories FIRST_SEED LAST_SEED

The plugin runs on n1. n2 always runs, while n3 and n4 come, go and move. Meanwhile the plugin's
database breaks, n1's disk fills, and n1 is reloaded, stopped, killed or cut off. In some
stories, members get roles for which the hooks always raise. Then all is repaired but the hooks.
A story that ends wrong is shrunk, and printed as its steps.
"""

import errno
import logging
import sys
from collections import Counter
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from math import inf
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from typing import NamedTuple
from unittest.mock import patch

from serfd.agent.outages.members_file import WRITE_DELAY
from serfd.plugin_host.resync.resync import SET_ASIDE_PAUSE
from serfd.system.storage import state_file
from serfd.testing import SerfCluster
from tests.plugin_host.resync.resync_lists import (
    SCRIPT_STYLES,
    STRICT_STYLES,
    STYLES,
    TYPOS,
    Database,
    ScriptFiles,
    role_of,
    slow_scripts,
)
from tests.plugin_host.stories.machine import seeded_latency

OF_MEMBERS = {
    "set_role": 10,
    "set_load": 1,
    "set_port": 1,
    "start": 3,
    "move": 1,
    "leave": 2,
    "crash": 2,
    "prune": 1,
    "pass_address_on": 1,
}
OF_THE_HOST = {
    "load_plugin": 1,
    "unload_plugin": 1,
    "stop_host": 1,
    "kill_host": 1,
    "kill_host_in_a_hook": 1,
    "let_host_leave": 1,
    "start_host": 4,
    "cut_host_off": 1,
}
OF_OUTAGES = {"break_database": 7, "repair_database": 1, "fill_disk": 1, "free_disk": 2}
"""These three tables have the steps, each a method of `Stage`, and how often they are drawn."""
RECOVERY = 120.0
"""Seconds after the repair within which the list must be right, if no update was set aside."""


class Step(NamedTuple):
    action: str
    name: str
    choice: int
    """Selects a role, a port or a fault."""
    pause: float


@dataclass(frozen=True)
class Story:
    seed: int
    style: str
    options: frozenset[str]
    steps: tuple[Step, ...]

    @property
    def is_calm(self):
        return all(step.action in OF_MEMBERS for step in self.steps)


class Ending(NamedTuple):
    fault: str
    """What is wrong in the end; empty if nothing is."""
    excused: set
    """The stale rows that the documented limits allow."""
    told: list[str]
    """The steps that were possible, as text."""


def draw(seed):
    random = Random(seed)
    tables = random.choice([1, 2, 3, 3, 3, 3])
    weights = {k: v for it in (OF_MEMBERS, OF_THE_HOST, OF_OUTAGES)[:tables] for k, v in it.items()}
    steps = [
        Step(
            action,
            random.choices(["n1", "n2", "n3", "n4"], [1, 1, 5, 1])[0],
            random.randrange(36),
            random.choice([0.3, 0.3, 2, 2, 10, 40]),
        )
        for action in random.choices([*weights], [*weights.values()], k=random.randint(10, 30))
    ]
    options = frozenset(each for each in ("durable", "own_process") if random.random() < 0.35)
    by_tags = ["pools of addresses", "names in roles", "remembered pools"]  # easy to get wrong
    style = random.choice([*STYLES, *SCRIPT_STYLES, *by_tags * 3])
    if style in STYLES and STYLES[style].has_updates and random.random() < 0.5:
        # The last typo comes late, because the joins after a restart of n1 would hide a fault.
        for index in *random.sample(range(len(steps)), 2), -1:
            steps.insert(index, random.choice(steps)._replace(action="mistype_role"))
    elif style in by_tags and random.random() < 0.3:
        style = "renamed files"
    if style in SCRIPT_STYLES and random.random() < 0.7:
        options |= {"slow scripts"}
    return Story(seed, style, options, tuple(steps))


class Stage:
    """Carries out the steps. Each returns what it has done, or nothing if that is impossible."""

    def __init__(self, story, cluster, folder):
        self.cluster, self._simulation = cluster, cluster.simulation
        if style := (STYLES | STRICT_STYLES).get(story.style):
            self.list = Database(style, cluster)
        else:
            self.list = ScriptFiles(SCRIPT_STYLES[story.style], cluster, folder)
        self._options = dict.fromkeys(story.options - {"slow scripts"}, True)
        self._is_loaded = False
        self._retired = set()
        self._full_since, self._freed_at = inf, inf
        self.excused = set()
        """The rows of which n1 had no record on its disk when it went down."""

    # The members.

    def set_role(self, name, choice):
        return self._set_tag(name, "role", "abcd"[choice % 4])

    def mistype_role(self, name, choice):
        return self._set_tag(name, "role", TYPOS[choice % 2])

    def set_load(self, name, choice):
        return self._set_tag(name, "load", str(choice))

    def set_port(self, _, choice):
        with self._impatiently():
            self.cluster.set_service("n2", "web", port=8000 + choice % 3)
        return f"n2 serves on port {8000 + choice % 3}"

    def start(self, name, choice):
        return self._is_gone(name) and self._restart(name, choice, new_address=False)

    def move(self, name, choice):
        may_move = name in ("n3", "n4") and name not in self._retired
        return may_move and self._restart(name, choice, new_address=True)

    def leave(self, name, _):
        if name in ("n3", "n4") and name in self.cluster.names:
            with self._impatiently():
                self.cluster.leave(name)
            return f"{name} leaves"

    def crash(self, name, _):
        if name in ("n3", "n4") and name in self.cluster.names:
            with self._impatiently():
                self.cluster.fail(name)
            return f"{name} crashes"

    def prune(self, name, _):
        if self._is_gone(name) and self.cluster.member(name, seen_by=self.cluster.names[0]):
            with self._impatiently():
                self.cluster.forget(name)
            return f"{name} is pruned"

    def pass_address_on(self, name, _):
        if self._is_gone(name):
            self._retired.add(name)
            self._simulation.start(f"{name}b", address_of=self._simulation.processes[name])
            self._simulation.join(f"{name}b", "n2")
            return f"{name}b starts at the address of {name}"

    # The plugin's host.

    def load_plugin(self, *_):
        if self._is_up:
            if self._is_loaded:
                with self._impatiently():
                    self.cluster.unload("mirror")
            self._is_loaded = True
            with self._impatiently():
                self.list.load(resync_members=True, **self._options)
            return "the plugin is loaded anew"

    def unload_plugin(self, *_):
        if self._is_up and self._is_loaded:
            self._is_loaded = False
            with self._impatiently():
                self.cluster.unload("mirror")
            return "the plugin is unloaded"

    def stop_host(self, *_):
        return self._end_host(self.cluster.stop) and "n1 stops"

    def let_host_leave(self, *_):
        return self._end_host(self.cluster.leave) and "n1 leaves"

    def kill_host(self, *_):
        if self._is_up and self.list.style.goes_by_tags:  # a change of tags waits for no disk
            self._excuse(since=self.cluster.now - WRITE_DELAY)
        return self._end_host(self.cluster.fail) and "n1 is killed"

    def kill_host_in_a_hook(self, name, choice):
        if isinstance(self.list, Database) and self._is_up and name in self.cluster.names:
            fault, self.list.fault = self.list.fault, "hangs after its work"
            told = self.set_role(name, choice)
            self.cluster.run(2 * WRITE_DELAY)
            self.kill_host()
            self.list.fault = fault
            return f"{told}, and n1 is killed before the hook returns"

    def start_host(self, *_):
        self.stop_host()
        with self._impatiently():
            self.cluster.restart("n1")
        return "n1 restarts"

    def cut_host_off(self, *_):
        if self._is_up:
            with self._simulation.partition({"n1"}):
                self.cluster.run(60)
            self._simulation.run_until(lambda: not self._simulation.disagreement, limit=300)
            return "n1 is cut off for a minute"

    # Outages.

    def break_database(self, _, choice):
        self.list.fault = self.list.FAULTS[choice % len(self.list.FAULTS)]
        return f"the database {self.list.fault}"

    def repair_database(self, *_):
        was_broken, self.list.fault = self.list.fault, ""
        return was_broken and "the database works"

    def fill_disk(self, *_):
        if self.cluster.now > self._freed_at + state_file.RETRY:
            self._full_since = inf
        self._full_since, self._freed_at = min(self._full_since, self.cluster.now), inf
        return "the disk is full"

    def free_disk(self, *_):
        if self.is_disk_full:
            self._freed_at = self.cluster.now
            return "the disk has room"

    @property
    def is_disk_full(self):
        return self._full_since <= self.cluster.now < self._freed_at

    def repair_all(self):
        self.repair_database()
        self.free_disk()
        if not self._is_up:
            self.start_host()
        if not self._is_loaded:
            self.load_plugin()
        for name in self.cluster.names:
            if role_of(self.cluster.member(name, seen_by=name)) in TYPOS:
                self.set_role(name, 0)

    @property
    def _is_up(self):
        return "n1" in self.cluster.names

    def _is_gone(self, name):
        return name in ("n3", "n4") and name not in {*self.cluster.names, *self._retired}

    def _set_tag(self, name, tag, value):
        if name in self.cluster.names:
            self._simulation.update_tags(name, {tag: value})
            return f"{name} gets {tag}={value}"

    def _restart(self, name, choice, *, new_address):
        role = "abcd"[choice % 4]
        with self._impatiently():
            self.cluster.restart(name, new_address=new_address, tags={"role": role})
        return f"{name} restarts with role={role}" + (", at a new address" if new_address else "")

    def _end_host(self, end):
        if not self._is_up:
            return False
        is_unwritten = self._full_since <= self.cluster.now <= self._freed_at + state_file.RETRY
        with self._impatiently():
            end("n1")
        if is_unwritten:
            self._excuse(since=self._full_since - WRITE_DELAY)
        return True

    def _excuse(self, since):
        self.excused |= {row for row, added_at in self.list.rows.items() if added_at >= since}

    @contextmanager
    def _impatiently(self):
        """Let the kit stop waiting for the plugin, which a broken database can keep busy."""
        try:
            yield
        except AssertionError as error:
            if not self.list.fault or "until everything has settled" not in str(error):
                raise


def play(story):
    with ExitStack() as closing:
        folder = Path(closing.enter_context(TemporaryDirectory()))
        closing.enter_context(seeded_latency(story.seed))
        cheap = {"gossip": {"probe_interval": "4s"}, "disable_coordinates": True}
        cluster = closing.enter_context(SerfCluster(4, seed=story.seed, hook_timeout="5s", **cheap))
        closing.enter_context(cluster.errors_allowed())
        stage, write = Stage(story, cluster, folder), state_file.write_atomically

        def write_unless_full(path, content):
            if stage.is_disk_full and "n2" not in path.parts:
                raise OSError(errno.ENOSPC, "No space left on device")
            write(path, content)

        closing.enter_context(patch.object(state_file, "write_atomically", write_unless_full))
        if "slow scripts" in story.options:
            closing.enter_context(slow_scripts(story.seed))
        return _play_on(stage, story)


def _play_on(stage, story):
    cluster, told, real_calls = stage.cluster, [], []

    async def witness(_, old, new):
        real_calls.append((old, new))

    def note_time():
        stage.list.note_time()
        cluster.simulation.after(WRITE_DELAY / 2, note_time)

    if isinstance(stage.list, ScriptFiles):
        note_time()
    stage.load_plugin()
    is_witnessed = story.is_calm and story.style in STYLES and stage.list.style.has_updates
    if is_witnessed:
        cluster.load(stage.list.plugin("Witness", witness), resync_members=False)
        stage.list.calls.clear()
    for step in story.steps:
        if done := getattr(stage, step.action)(step.name, step.choice):
            told.append(f"{done}; {step.pause} s pass")
            cluster.run(step.pause)
    stage.repair_all()
    cluster.run(RECOVERY)
    if cluster.stats("mirror").hook_error:  # serfd says that a call is still refused or set aside
        cluster.run(SET_ASIDE_PAUSE)
    live = stage.list.style.rows_of(cluster.member(name, seen_by=name) for name in cluster.names)
    stale, missing = stage.list.rows.keys() - live, live - stage.list.rows.keys()
    fault = ""
    if stale - stage.excused or missing:
        fault = f"the list has {sorted(stale - stage.excused)} and lacks {sorted(missing)}"
    elif is_witnessed and _by_name(stage.list.calls) != _by_name(real_calls):
        fault = "the plugin has got other calls than one without resync_members"
    return Ending(fault, stale & stage.excused, told)


def _by_name(calls):
    return sorted(calls, key=lambda call: (call[0] or call[1]).name)


def shrunk(story):
    """Return a story that still ends wrong, without the steps and options that do not matter."""
    for size in (4, 1, 1):
        for index in reversed(range(0, len(story.steps), size)):
            shorter = replace(story, steps=story.steps[:index] + story.steps[index + size :])
            story = shorter if play(shorter).fault else story
    for option in sorted(story.options):
        plainer = replace(story, options=story.options - {option})
        story = plainer if play(plainer).fault else story
    return story


def explained(story):
    """Return the shortest form of a story that ends wrong, as its steps."""
    ending = play(story := shrunk(story))
    heading = ", ".join([f"seed {story.seed}: {story.style}", *sorted(story.options)])
    return "\n  ".join([heading, *ending.told, f"In the end, {ending.fault}."])


def main(first, last):
    logging.getLogger().addHandler(logging.NullHandler())
    counts = Counter()
    for story in map(draw, range(int(first), int(last) + 1)):
        ending = play(story)
        counts["wrong" if ending.fault else "within the limits" if ending.excused else "right"] += 1
        if ending.fault:
            print(explained(story), flush=True)
    print(", ".join(f"{counts[it]} {it}" for it in ("right", "within the limits", "wrong")))
    return bool(counts["wrong"])


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
