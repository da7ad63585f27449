"""The service `app`, whose instances come and go like containers, and those who work on it."""

import json
from dataclasses import dataclass, field
from datetime import UTC, datetime
from itertools import count
from math import inf
from pathlib import Path
from typing import NamedTuple

from msgspec.structs import replace

from serfd.base.errors import CommandError
from serfd.ctl.job_secret import sealed
from serfd.features.services.drain.feature import DrainFeature
from serfd.features.services.feature import ServicesFeature
from serfd.features.status.feature import StatusFeature
from serfd.hooks import ProvidedInstance
from tests.sweep.audits import Span

SERVICE = "app"
TICK = 0.25
"""Seconds in which a daemon learns of a container, and between two samples."""
DRAIN_TIMEOUT = 8.0
SECRET = "the secret of the sweep"
GOOD, CRASHES, FAILS = "good", "crashes", "fails its test"
"""What a version does on one machine."""
DIES = "dies late"
"""The version works, but its container vanishes after `LIFETIME` seconds."""
LIFETIME = 6.0
REFUSED = "meets a registry that refuses"
"""From this job on, all jobs fail before they touch the container, until `repair_registry`."""


def tables(plan, name, folder):
    """Return the tables of a machine's jobs and of its plugins that concern the service."""
    jobs, plugins = {}, {}
    if name in plan.deployed:
        jobs["deploy"] = {
            "command": ["deploy", "{version}"], "arguments": {"version": "[0-9]+"},
            "unsigned": True, "drain": SERVICE, "healthy_min": plan.healthy_min,
            "at_once": plan.at_once, "healthy_for": "1s", "healthy_timeout": "4s",
            "drain_delay": "0.5s", "drain_timeout": f"{DRAIN_TIMEOUT}s", "timeout": "10s",
        }  # fmt: skip
        if plan.converges:
            jobs["deploy"] |= {"unsigned": False, "converge": True, "version": "{version}"}
            jobs["deploy"]["converge_retry"] = plan.retries
        if plan.stable_for:
            jobs["deploy"]["stable_for"] = f"{plan.stable_for}s"
    if name in plan.balancers:
        plugins["balancer"] = {
            "plugin": "template", "template": str(Path(__file__).with_name("app.j2")),
            "target": str(folder / SERVICE), "service": SERVICE, "allow_empty": True,
        }  # fmt: skip
    return jobs, plugins


class Container(NamedTuple):
    """What serves on a machine."""

    id: str
    is_refused: bool = False
    """Whether the job that has started it will fail."""


class Sample(NamedTuple):
    """What the outside world sees at one moment."""

    at: float
    healths: dict
    """For each machine whose daemon runs, the health of its instance; None without one."""
    lists: dict
    """For each balancer that has a file, the machines in it."""
    refused: frozenset
    """The machines whose container is refused."""
    catching_up: frozenset = frozenset()
    """The machines that serfd keeps withdrawn because they run, or have run, a job unasked."""
    failing: frozenset = frozenset()
    """The machines whose own check has not passed, so that none of their instances serves."""


@dataclass
class Log:
    """What the audit reads."""

    samples: list = field(default_factory=list)
    jobs: list = field(default_factory=list)
    holds: list = field(default_factory=list)
    """From when an operator's withdrawal was stored, until the operator began to end it."""
    overrides: list = field(default_factory=list)
    """The times for which an operator was ending all withdrawals on a machine."""
    outages: list = field(default_factory=list)
    """The times for which a container was away, but not for a job."""
    forged: set = field(default_factory=set)
    """The versions that were requested without the right signature."""
    installs: list = field(default_factory=list)
    """For each job that has run: the time, the machine and the version."""
    stops: list = field(default_factory=list)
    """For each request to stop a deploy: the time, the machine that sent it, and the version."""
    deaths: list = field(default_factory=list)
    """For each container that has died late: its job, the time, and the version."""
    failed_catch_ups: list = field(default_factory=list)
    """The jobs that machines have run unasked, and that have failed or will."""
    catch_ups: list = field(default_factory=list)
    """All jobs that machines have run unasked."""


class Deploys:
    """`deploy`, `stop_deploy` and the other public methods with a `key` are actions of a plan."""

    def __init__(self, fleet):
        self._fleet = fleet
        self.log = Log()
        self._numbers = count(1)
        self._containers = {key: self._new_container() for key in fleet.plan.deployed}
        self._versions = []
        """For each deploy, what its version does where it is not good."""
        self._operated = set()
        self._is_refusing = False
        if fleet.plan.deployed:
            fleet.after(0, self._tick)

    def deploy(self, key, effect, *victims):
        fleet = self._fleet
        if fleet.machines[key].takes_orders:
            fleet.record.note(key, "deploys a version that", f"{effect} {' '.join(victims)}")
            self._request(key, dict.fromkeys(victims, effect), fleet.plan.converges and SECRET)

    def stop_deploy(self, key):
        """An operator stops the deploy that was requested last."""
        fleet, version = self._fleet, len(self._versions) - 1
        if fleet.machines[key].takes_orders:
            fleet.record.note(key, "stops the deploy")
            self.log.stops.append((fleet.now, key, version))
            fleet.query(key, "run-stop", sealed(b'{"stop": "%016x"}' % version, SECRET))

    def forge_deploy(self, key, secret):
        """Somebody asks for a deploy with another secret, or with none."""
        if self._fleet.machines[key].takes_orders:
            self._fleet.record.note(key, "forges a request", secret)
            self.log.forged.add(len(self._versions))
            self._request(key, {}, secret)

    def repair_registry(self):
        self._fleet.record.note("all", "can use the registry again")
        self._is_refusing = False
        for effects in self._versions:
            for key in [key for key, effect in effects.items() if effect == REFUSED]:
                del effects[key]

    def can_install(self, key, version):
        """Whether the job would succeed on a machine now."""
        return not self._is_refusing and self._versions[version].get(key, GOOD) in (GOOD, DIES)

    def has_container(self, key):
        return self._containers[key] is not None

    def drain_service(self, seconds, key):
        """An operator drains the service on a machine, and returns it later."""
        fleet = self._fleet

        def drained(_):
            fleet.record.note(key, "has drained the service")
            if key in self._operated:
                hold.since = fleet.now
                self.log.holds.append(hold)

        def finish():
            if not fleet.machines[key].takes_orders:
                fleet.after(1.0, finish)
                return
            fleet.record.note(key, "returns the service")
            self._operated.remove(key)
            hold.until = fleet.now
            self.log.overrides.append(Span(key, "return", fleet.now, fleet.now))
            self._command(key, "undrain", healthy_for=None, delay=0.0)

        if fleet.machines[key].takes_orders and key not in self._operated:
            fleet.record.note(key, "drains the service")
            self._operated.add(key)
            hold = Span(key, "hold", fleet.now)
            self._command(
                key, "drain", drained, reason="by hand", keep=fleet.plan.healthy_min, force=False,
                until_restart=False, delay=0.5,
            )  # fmt: skip
            fleet.after(seconds, finish)

    def restart_container(self, seconds, key):
        def come_back():
            outage.until = self._fleet.now
            if self._containers[key] is None and not self._is_deploying(key, since=outage.since):
                self._containers[key] = container

        if (container := self._containers[key]) and not self._is_deploying(key, self._fleet.now):
            self._fleet.record.note(key, "restarts its container")
            self.log.outages.append(outage := Span(key, "restart", self._fleet.now))
            self._containers[key] = None
            self._fleet.after(seconds, come_back)

    def run_job(self, key, version, pid_file, timeout):
        """Remove the container, start another half-way through, and test it."""
        fleet, effect = self._fleet, self._versions[int(version)].get(key, GOOD)
        if fleet.machines[key].running_for(pid_file) is not None:
            return fleet.machines[key].run("deploy", pid_file, timeout)  # which refuses

        def start_container():
            if job.until == inf and effect != CRASHES:
                self._containers[key] = new = self._new_container(is_refused=effect == FAILS)
                if effect == DIES:
                    fleet.after(LIFETIME, die, new)

        def die(container):
            if self._containers[key] is container:
                fleet.record.note(key, "loses its container")
                self.log.outages.append(Span(key, "restart", fleet.now, fleet.now))
                self.log.deaths.append((job, fleet.now, int(version)))
                self._containers[key] = None

        self._is_refusing |= effect == REFUSED
        effect = REFUSED if self._is_refusing else effect
        ended = fleet.machines[key].run("deploy", pid_file, timeout)
        self.log.jobs.append(job := fleet.programs[-1])
        fleet.record.note(key, "runs", f"`deploy`: {effect}")
        self._sample()
        if _is_catching_up(fleet.machines[key].daemon.agent):
            self.log.catch_ups.append(job)
            if effect not in (GOOD, DIES):
                self.log.failed_catch_ups.append(job)
        if effect == REFUSED:
            return ended.addCallback(lambda it: replace(it, status=1))
        self.log.installs.append((fleet.now, key, int(version)))
        self._containers[key] = None
        fleet.after(fleet.plan.takes["deploy"] / 2, start_container)
        return ended.addCallback(lambda it: replace(it, status=1) if effect == FAILS else it)

    # Steps.

    def _request(self, key, effects, secret):
        version = len(self._versions)
        self._versions.append(effects)
        request = {"job": "deploy", "args": {"version": str(version)}}
        if secret:  # the runner checks a request's time against the real clock
            request |= {"id": f"{version:016x}", "time": int(datetime.now(UTC).timestamp())}
        self._fleet.user_event(key, "run", sealed(json.dumps(request).encode(), secret or ""))

    def _new_container(self, *, is_refused=False):
        number = next(self._numbers)
        return Container(f"c{number}" if self._fleet.plan.renames else "c", is_refused)

    def _is_deploying(self, key, since):
        return any(one.who == key and one.until > since for one in self.log.jobs)

    def _command(self, key, method, succeeded=lambda _: None, **options):
        fleet = self._fleet

        def failed(failure):
            fleet.record.note(key, f"cannot {method}:", failure.getErrorMessage())

        try:
            wait = getattr(DrainFeature.of(fleet.machines[key].daemon.agent).drains, method)
            waiting = wait(SERVICE, timeout=DRAIN_TIMEOUT, progress=None, **options)
        except (LookupError, CommandError) as error:
            fleet.record.note(key, f"cannot {method}:", str(error))
        else:
            waiting.addCallbacks(succeeded, failed)

    def _tick(self):
        for key, container in self._containers.items():
            if (machine := self._fleet.machines[key]).takes_orders:
                instance = ProvidedInstance({"name": SERVICE, "port": 81}, keeps_maintenance=True)
                # Instances stay only while the plugin that provides them is configured.
                ServicesFeature.of(machine.daemon.agent).registry.provide(
                    "runner", {container.id: instance} if container else {}
                )
        self._sample()
        self._fleet.after(TICK, self._tick)

    def _sample(self):
        fleet, healths, lists, catching_up = self._fleet, {}, {}, set()
        for key in self._containers:
            if (daemon := fleet.machines[key].daemon) is not None:
                own = [one for one in daemon.agent.member(key).services if one.name == SERVICE]
                healths[key] = own[0].health if own else None
                catching_up |= {key} if _is_catching_up(daemon.agent) else set()
        for key in fleet.plan.balancers:
            if (file := fleet.machines[key].folder / SERVICE).exists():
                lists[key] = frozenset(file.read_text().split())
        refused = frozenset(key for key, one in self._containers.items() if one and one.is_refused)
        tags = {key: fleet.machines[key].daemon.agent.member(key).tags for key in healths}
        failing = frozenset(key for key in healths if tags[key].get("health") == "critical")
        sample = Sample(fleet.now, healths, lists, refused, frozenset(catching_up), failing)
        self.log.samples.append(sample)


def known_deploys(agent):
    """Return the records that a daemon would show to others, the newest first."""
    return [
        it
        for each in StatusFeature.of(agent).overview._past_deploys._reported.values()
        for it in each.deploys
    ]


def _is_catching_up(agent):
    runs = {
        it.run for it in ServicesFeature.of(agent).registry.withdrawals() if it.author == "deploy"
    }
    return any(it.id in runs and agent.name in it.catch_ups for it in known_deploys(agent))
