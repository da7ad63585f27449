"""`ScriptFleet`: daemons that run two scripts for each deploy, and what an operator sees."""

from math import inf
from typing import NamedTuple
from unittest import mock

from serfd.config.load import load
from serfd.features.status import rpc_commands
from serfd.system.subprocesses import pid_file
from tests.plugin_host.dead_letters.operating import session_on
from tests.plugin_host.stories.fleet import Fleet
from tests.plugin_host.stories.hooks import PLUGIN
from tests.plugin_host.stories.programs import FIRST_PID, Plan, ScriptMachine
from tests.plugin_host.stories.record import Life
from tests.rpc.all_commands import problems_reply

SCRIPTS = ("fetch", "install")
WAIT_TIMEOUT = 120
LOOK_INTERVAL = 1.937
"""Seconds between looks. The number is odd, so that no look coincides with a program's end."""


class Look(NamedTuple):
    """What `serfctl deliveries` and `serfctl status` say on one member at one moment."""

    at: float
    life: Life
    rows: list[dict]
    notes: str
    warnings: str
    has_section: bool


class ScriptFleet(Fleet):
    """`plan_for(member, script, event)` returns a program's `Plan`."""

    def __init__(self, setup, seed, plan_for=lambda *_: Plan(), *, waits=True):
        self.plan_for, self.waits = plan_for, waits
        self.programs, self.looks = [], []
        self.removed = set()
        """The members whose configuration lacks the section."""
        self.removals = []
        """Each member that has lost its section or its scripts, and when."""
        super().__init__(setup, seed)
        self.enter_context(mock.patch.object(pid_file, "_birth", self._birth))
        age = property(lambda known: self.sim.now - self.programs[known.pid - FIRST_PID].began)
        self.enter_context(mock.patch.object(pid_file.Program, "age", age))

    def agent(self, member):
        return self._daemons[member].agent

    def scripts_of(self, member):
        return [self._folder / f"handlers-{member}" / "user:deploy" / name for name in SCRIPTS]

    def has_scripts(self, member):
        return bool(self.scripts_of(member)[0].stat().st_mode & 0o100)

    def toggle_scripts(self, member):
        """Take the executable bit from a member's scripts, or give it back."""
        for script in self.scripts_of(member):
            script.chmod(script.stat().st_mode ^ 0o111)
        if not self.has_scripts(member):
            self.removals.append((member, self.sim.now))
        self.record.note(member, "GAINS" if self.has_scripts(member) else "LOSES", "its scripts")

    def toggle_section(self, member):
        """Remove the section from a member's configuration or add it, and reload."""
        if self._lives[member] not in self._reloading:
            self.removed ^= {member}
            if member in self.removed:
                self.removals.append((member, self.sim.now))
            self.record.note(member, "REMOVES" if member in self.removed else "ADDS", "its section")
            self.reload(member)

    def look(self, member):
        agent = self.agent(member)
        session = session_on(agent)
        rows = rpc_commands.deliveries(session, "")["Deliveries"]
        reminders = problems_reply(session).get("Reminders", ())
        notes = "\n".join(reminder["text"] for reminder in reminders)
        warnings = "\n".join(problem.cause for problem in agent.problems())
        has_section = member not in self.removed and bool(agent.plugins())
        return Look(self.sim.now, self._lives[member], rows, notes, warnings, has_section)

    def _birth(self, pid):
        return "boot/1" if self.programs[pid - FIRST_PID].ended == inf else ""

    def _machine(self, process):
        life = self._lives[process.key]
        self.sim.after(0.5, life.starts.append, (self.sim.now, True))  # lets `reload` begin
        return ScriptMachine(self, process, life)

    def _config(self, member, version=0):
        for script in self.scripts_of(member):
            if not script.exists():
                script.parent.mkdir(parents=True, exist_ok=True)
                script.write_text("#!/bin/sh\n")
                script.chmod(0o755)
        setup = self.setup
        table = {
            "plugin": "script",
            **self._handlers(member),
            "wait": self.waits,
            "once": setup.once,
            "durable": setup.durable,
            "own_process": setup.own_process,
            "event_retries": setup.event_retries,
            "hook_timeout": f"{setup.hook_timeout + version / 100}s",
        }
        flags = {
            "enable_compression": False,
            "disable_coordinates": True,
            "rejoin_after_leave": setup.rejoins_after_leave,
            "state_dir": str(self._folder / member),
            "plugins": {} if member in self.removed else {PLUGIN: table},
        }
        return load([], flags=flags)

    def _handlers(self, member):
        return {"handlers_dir": str(self.scripts_of(member)[0].parents[1])}

    def _read_statuses(self):
        self.sim.after(LOOK_INTERVAL, self._read_statuses)
        self.looks += map(self.look, self.serving)
