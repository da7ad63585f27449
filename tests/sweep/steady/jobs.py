"""A scheduled job of the plugin `runner`."""

from collections import Counter
from typing import ClassVar

from plugins import runner
from tests.sweep.steady.site import HEALTHY, IN_POOL, NO_TIME, POOL
from tests.sweep.steady.subject import FIXED, Subject, situation


class Job(Subject):
    """In the quiet time, each occurrence runs once, or once on each member."""

    plugin, key, settings_type = "runner", "jobs", runner.Plugin.Settings
    values: ClassVar = {
        "command": FIXED, "unit": FIXED, "arguments": FIXED, "every": FIXED, "unsigned": FIXED,
        "run_as": FIXED,
        "tags": [HEALTHY], "cron": ["* * * * *"], "timezone": ["Europe/Berlin"], "once": [True],
        "catch_up": ["0s", "30s"], "quorum": ["majority of 3"], "witnesses": [["n1"]],
        "alone_after": ["20s"], "at_once": [1, 2], "stop_on_failure": [True], "timeout": ["5s"],
    }  # fmt: skip
    seconds: ClassVar = {"work": [1, 4]}

    def tables(self, edit):
        schedule = {} if "cron" in self.drawn else {"every": "60s"}
        # With `at_once`, a member that restarts in its turn holds the others up for `timeout`.
        job = {"command": ["work", edit], "tags": IN_POOL, "timeout": "1m"}
        return {"tick": job | schedule | self.table}

    def judge(self, happen):
        site, cluster = self.site, self.cluster
        self.load()
        cluster.run(120)
        while not site.ran("work", cluster.now - 0.5):
            cluster.run(0.5)
        self.worker = site.ran("work")[-1].member
        self.other = max(set(POOL) - {self.worker})
        happen(self)
        since = site.stay_quiet()
        ill = {member for member, _ in site.failing} if "tags" in self.drawn else set()
        able = set(POOL).intersection(cluster.names) - ill
        least, most = (1, 1) if "once" in self.drawn else (len(able), len(POOL))
        # The wall clock has a resolution of 0.2 µs, so a run may begin that much before its minute.
        runs = Counter(round(call.at, 3) // 60 for call in site.ran("work"))
        minutes = range(int(since // 60) + 1, int(cluster.now // 60))
        site.demand(all(runs[minute] >= least for minute in minutes), "it is not run")
        site.demand(max(runs.values()) <= most, "it runs twice")
        starts = [call.at for call in site.ran("work", since)]
        turns = zip(starts, starts[self.drawn.get("at_once", len(POOL)) :], strict=False)
        takes = site.seconds.get("work", NO_TIME)
        site.demand(all(later >= at + takes for at, later in turns), "more than `at_once` run it")
        site.demand(all(kind != "job" for _, kind in site.problems()), "it is listed as missed")

    @situation()
    def worker_restarts(self):
        self.site.restart(self.worker)

    @situation()
    def another_restarts_and_all_reload(self):
        self.site.restart(self.other)
        self.reload(POOL)

    @situation(is_fault=True)
    def worker_dies(self):
        self.cluster.fail(self.worker)

    @situation(is_fault=True)
    def workers_disk_fails(self):
        self.site.failing.add((self.worker, "disk"))

    @situation(needs="tags", is_fault=True)
    def two_disks_fail(self):
        self.site.failing |= {("n1", "disk"), ("n2", "disk")}

    @situation(is_fault=True)
    def link_to_the_worker_breaks(self):
        self.site.cut(self.worker, self.other)

    @situation(needs="once", is_fault=True)
    def worker_is_drained(self):
        self.cluster.drain(self.worker)
