"""A resource of the plugin `owner`."""

from typing import ClassVar

from plugins import owner
from tests.sweep.steady.site import HEALTHY, IN_POOL, POOL, REACTION
from tests.sweep.steady.subject import FIXED, Subject, situation


class Resource(Subject):
    """A situation returns the starts that it allows: for each, the members where it may be."""

    plugin, key, settings_type = "owner", "things", owner.Plugin.Settings
    values: ClassVar = {
        "gained": FIXED, "lost": FIXED, "unit": FIXED, "follows": FIXED,
        "tags": [HEALTHY], "timeout": ["5s"], "settle": ["1s", "1m"], "quorum": ["majority of 3"],
        "prefer": [["n3"]], "sticky": [True], "lease": ["2s", "10s"], "allowance": ["10s"],
        "witnesses": [["n1"]], "alone_after": ["20s"], "requires": [["disk"]],
        "give_up_after": ["20s", "2m"], "wait_for_restart": ["30s"], "assume_restart": [True],
        "rank": [["rank"]], "rank_timeout": ["5s"], "repeat_gained": [True],
        "check": [["check", "db"]],
    }  # fmt: skip
    seconds: ClassVar = {"gained": [1, 3], "lost": [1], "rank": [0.3, 1.5], "check": [2]}
    extras = ("follower",)

    def tables(self, edit):
        leader = {"gained": ["gained", "db", edit], "lost": ["lost", "db"], "tags": IN_POOL}
        tables = {"db": leader | self.table}
        if "follower" in self.drawn:
            programs = {program: [program, "ip"] for program in ("gained", "lost", "check")}
            tables["ip"] = {"follows": "db", **programs}
        return tables

    def judge(self, happen):
        site = self.site
        self.load()
        self.cluster.run(90)
        (self.holder,) = self._holders("db")
        barred = self.holder, *self.drawn.get("witnesses", ())
        self.others = [name for name in POOL if name not in barred]
        began = self.cluster.now
        allowed = happen(self)
        since = site.stay_quiet()
        starts = self._starts("db", began)
        is_in_place = all(member in where for member, where in zip(starts, allowed, strict=False))
        site.demand(is_in_place and len(starts) <= len(allowed), "it starts without cause")
        site.demand(len(self._holders("db")) == 1, "it has no holder in the end, or two")
        site.demand(not site.ran("lost", since), "it keeps stopping")
        if all(program == "disk" for _, program, *_ in site.failing):
            site.demand(not site.ran("gained", since), "`gained` keeps being repeated")
        if "follower" in self.drawn:
            site.demand(self._holders("ip") == self._holders("db"), "the follower is elsewhere")
            is_steady = len(self._starts("ip", began)) <= len(starts)
            site.demand(is_steady, "the follower starts without cause")

    @situation()
    def best_standby_reloads_and_restarts(self):
        self.site.scores[self.others[0]] = 9
        self.reload(self.others[0])
        self.cluster.run(30)
        self.site.restart(self.others[0])
        return []

    @situation(is_fault=True)
    def standby_dies(self):
        self.cluster.fail(self.others[0])
        return []

    @situation(is_fault=True)
    def standby_restarts_and_its_disk_fails(self):
        self.site.restart(self.others[0])
        self.cluster.run(90)
        self.site.failing.add((self.others[0], "disk"))
        return []

    @situation(is_fault=True)
    def link_to_a_standby_breaks(self):
        self.site.cut(self.holder, self.others[0])
        return []

    @situation()
    def scores_change_and_all_reload(self):
        self.site.scores[self.others[0]] = 9
        self.reload(POOL)
        return [[self.holder]]

    @situation()
    def holder_restarts(self):
        self.site.restart(self.holder)
        return [[self.holder]] if "wait_for_restart" in self.drawn else [POOL, [self.holder]]

    @situation(is_fault=True)
    def holder_dies(self):
        self.site.scores[self.others[0]] = 9
        self.cluster.fail(self.holder)
        return [self.others[:1] if "rank" in self.drawn else self.others]

    @situation(is_fault=True)
    def holder_is_drained(self):
        self.cluster.drain(self.holder)
        return [self.others]

    @situation()
    def it_is_moved_and_all_reload(self):
        target = self.others[-1]
        self.site.agent("n4").resources.move("owner:db", target)
        self.cluster.run(30)
        self.reload(POOL)
        return [[target], [target]]

    @situation(is_fault=True)
    def holders_disk_fails(self):
        self.site.failing.add((self.holder, "disk"))
        return [self.others] if self.drawn.keys() & {"requires", "tags"} else []

    @situation(needs="requires", is_fault=True)
    def all_disks_fail_and_a_standby_restarts(self):
        # With `health` in `tags`, the last healthy member is the only candidate.
        for member in self.others if "tags" in self.drawn else (*self.others, self.holder):
            self.site.failing.add((member, "disk"))
            self.cluster.run(60)
        return self.best_standby_reloads_and_restarts()

    @situation(needs="check", is_fault=True)
    def holders_check_fails(self):
        self.site.failing.add((self.holder, "check", "db"))
        return [self.others] if "give_up_after" in self.drawn else []

    @situation(needs="follower", is_fault=True)
    def followers_check_fails(self):
        self.site.failing.add((self.holder, "check", "ip"))
        return [self.others] if "give_up_after" in self.drawn else []

    @situation(is_fault=True)
    def holder_gives_up_and_all_reload(self):
        self.site.failing.add((self.holder, "gained"))
        self.reload(self.holder, "broken")
        self.cluster.run(REACTION)
        successors = self._holders("db")
        self.reload(POOL)
        return [[self.holder], successors, successors]

    @situation(is_fault=True)
    def holder_dies_and_one_cannot_start(self):
        self.site.failing.update((member, "gained") for member in self.others[:-1])
        self.cluster.fail(self.holder)
        return [self.others, self.others[1:]]

    def _steps(self, name):
        steps = (call for call in self.site.calls if call.program in ("gained", "lost"))
        return [call for call in steps if call.argument == name]

    def _holders(self, name):
        last = {call.member: call.program for call in self._steps(name)}
        return {member for member in self.cluster.names if last.get(member) == "gained"}

    def _starts(self, name, since):
        """Return the members on which it has started, without the repetitions of a start."""
        last, members = {}, []
        for call in self._steps(name):
            if call.program == "gained" != last.get(call.member) and call.at >= since:
                members.append(call.member)
            last[call.member] = call.program
        return members
