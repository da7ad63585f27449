"""The lists that the plugins of `resync_stories.py` keep, and the ways in which they break."""

from dataclasses import dataclass
from random import Random
from unittest.mock import patch

from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater

from serfd.hooks import hookimpl
from serfd.testing.virtual_machine import VirtualMachine

SLOW = 3.0
"""Seconds that a slow database takes before or after its work; less than the `hook_timeout`."""
TYPOS = "typo", "late typo"
"""Roles for which the hooks always raise: at once, or when the old row has been deleted."""


def role_of(member):
    return member.tags.get("role", "")


@dataclass(frozen=True)
class Style:
    """How a plugin keeps its list."""

    row: object
    """Returns a member's row, a tuple."""
    has_updates: bool = True
    goes_by_name: bool = False
    """Whether it removes the rows that begin with a member's name, instead of one exact row."""
    is_in_memory: bool = False
    remembers: bool = False
    """Whether it removes the row that it has last added for a member, and never reads `before`."""
    is_strict: bool = False
    """Whether only members with a role have a row, and an update can only rename a row."""

    def rows_of(self, members):
        return {self.row(each) for each in members if role_of(each) or not self.is_strict}

    @property
    def goes_by_tags(self):
        return self.has_updates and not self.goes_by_name


STYLES = {
    "table of members": Style(lambda it: (it.name, it.ip, *sorted(it.tags.items())), True, True),
    "pools of addresses": Style(lambda it: (role_of(it), it.ip)),
    "names in roles": Style(lambda it: (it.name, role_of(it))),
    "ports in memory": Style(
        lambda it: (it.name, role_of(it), *(each.port for each in it.services)), is_in_memory=True
    ),
    "remembered pools": Style(lambda it: (it.name, role_of(it)), is_in_memory=True, remembers=True),
    "table of names": Style(lambda it: (it.name, it.ip), has_updates=False, goes_by_name=True),
    "set of addresses": Style(lambda it: (it.ip,), has_updates=False),
}
STRICT_STYLES = {"renamed files": Style(lambda it: (it.name, role_of(it)), is_strict=True)}


class Database:
    """Outlasts the plugin and its daemon. `fault` is one of `FAULTS`, or empty."""

    FAULTS = (
        *("refuses", "loses its replies") * 2,
        "refuses updates",
        "deletes, but cannot insert",
        "is slow to begin",
        "is slow to reply",
        "hangs at once",
        "hangs after its work",
        "ends the plugin's process",
    )

    def __init__(self, style, cluster):
        self.style, self._cluster = style, cluster
        self.fault = ""
        self.rows = {}
        """Each row, with the time at which it was added."""
        self._remembered = {}
        self.calls = []
        self.unknown_roles = TYPOS

    def load(self, **options):
        self._cluster.load(self.plugin("Mirror", self._change), **options)

    def plugin(self, name, change):
        """Return a plugin that calls `change` with each member's old and new state."""

        def start(_):
            if self.style.is_in_memory and change == self._change:
                self.rows.clear()
                self._remembered.clear()

        async def member_join(_, agent, members):
            for each in members:
                await change(agent, None, each)

        async def member_update(_, agent, members, before):
            for old, new in zip(before, members, strict=True):
                await change(agent, old, new)

        async def end(_, agent, members):
            for each in members:
                await change(agent, each, None)

        hooks = {"start": start, "member_join": member_join}
        hooks |= {"member_leave": end, "member_failed": end}
        if self.style.has_updates:
            hooks["member_update"] = member_update
        return type(name, (), {key: hookimpl(hook) for key, hook in hooks.items()})

    async def _change(self, agent, old, new):
        self.calls.append((old, new))
        fault, name, added = self.fault, (old or new).name, new
        if self.style.is_strict:
            new = new if new and role_of(new) else None
            if old and new:
                self._check_rename(old, new)
            if fault == "deletes, but cannot insert":  # renaming is atomic
                fault = "refuses"
        if old and self.style.remembers:
            old = self._remembered.get(name)
        if old and role_of(old) in self.unknown_roles:
            raise KeyError(role_of(old))
        if new and role_of(new) in self.unknown_roles:
            if old and role_of(new) == "late typo":
                self.rows.pop(self.style.row(old), None)
                self._remembered.pop(name, None)
            raise KeyError(role_of(new))
        old, new = (each and self.style.row(each) for each in (old, new))
        if old == new:  # as a plugin does whose own tag is unchanged
            return
        if fault == "ends the plugin's process":
            self._end_process()
        if fault == "refuses" or (fault == "refuses updates" and old and new):
            raise OSError("the database is down")
        await self._wait(agent, is_slow=fault == "is slow to begin", hangs=fault == "hangs at once")
        for row in list(self.rows):
            if row == old or (self.style.goes_by_name and row[0] == (old or new)[0]):
                del self.rows[row]
        if old:
            self._remembered.pop(name, None)
        if new and fault != "deletes, but cannot insert":
            self.rows.setdefault(new, self._cluster.now)
            self._remembered[name] = added
        if fault in ("loses its replies", "deletes, but cannot insert"):
            raise OSError("the connection is lost")
        is_slow, hangs = fault == "is slow to reply", fault == "hangs after its work"
        await self._wait(agent, is_slow=is_slow, hangs=hangs)

    def _check_rename(self, old, new):
        """Raise if a strict list has no row to rename, unless that is done already."""
        if self.rows.keys().isdisjoint(map(self.style.row, (old, new))):
            raise FileNotFoundError(old.name) if role_of(old) else KeyError("role")

    async def _wait(self, agent, *, is_slow, hangs):
        if is_slow:
            await deferLater(agent.reactor, SLOW)
        if hangs:
            await Deferred()

    def _end_process(self):
        for plugin in self._cluster._hosts["n1"].daemon.plugins:
            if plugin.name == "mirror" and plugin.options.own_process:
                plugin.child.process.end()
                raise SystemExit
        raise OSError("the database is down")


SCRIPT_STYLES = {
    "scripts for addresses": Style(lambda it: (it.ip,), has_updates=False),
    "scripts for names": Style(lambda it: (it.name, it.ip, role_of(it)), goes_by_name=True),
}


def slow_scripts(seed):
    """Return a context in which each script takes some seconds after its work, so others wait."""
    random = Random(f"slow scripts {seed}")
    run_program = VirtualMachine.run_program

    def run_slowly(machine, argv, **options):
        seconds = random.choice([0.5, SLOW, 2 * SLOW])
        ended = run_program(machine, argv, **options)
        return ended.addCallback(
            lambda result: deferLater(machine.reactor, seconds, lambda: result)
        )

    return patch.object(VirtualMachine, "run_program", run_slowly)


class ScriptFiles:
    """A folder in which real handler scripts keep a file for each member."""

    FAULTS = "refuses", "loses its replies"

    def __init__(self, style, cluster, folder):
        self.style, self._cluster, self._folder = style, cluster, folder
        (folder / "rows").mkdir()

    @property
    def fault(self):
        return next((each for each in self.FAULTS if (self._folder / each).exists()), "")

    @fault.setter
    def fault(self, fault):
        for each in self.FAULTS:
            (self._folder / each).unlink(missing_ok=True)
        if fault:
            (self._folder / fault).touch()

    @property
    def rows(self):
        """Each row, with the time at which it was added."""
        lines = (each.read_text().split("\n")[:-1] for each in (self._folder / "rows").iterdir())
        return {tuple(fields[1:]): float(fields[0]) for fields in lines}

    def note_time(self):
        """Tell the scripts the virtual time."""
        (self._folder / "now").write_text(f"{self._cluster.now}\n")

    def load(self, **options):
        is_named = self.style.goes_by_name
        file = "rows/$name" if is_named else "rows/$ip"
        fields = '"$name" "$ip" "$role"' if is_named else '"$ip"'
        adding = "member-join,member-update" if self.style.has_updates else "member-join"
        handlers = [
            self._handler(adding, f"read -r now < now; printf '%s\\n' $now {fields} > {file}"),
            self._handler("member-leave,member-failed", f"rm -f {file}"),
        ]
        self._cluster.load("script", "mirror", handlers=handlers, **options)

    def _handler(self, events, work):
        return (
            f"{events}=cd {self._folder}; test ! -e refuses || exit 1; "
            f"cut -f1-3 | while read -r name ip role; do {work}; done; "
            "test ! -e 'loses its replies'"
        )
