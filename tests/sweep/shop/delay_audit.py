"""Audits a run in which nothing goes wrong but delay, which excuses nothing."""

from math import inf

from serfd.events import MemberEvent, MemberEventKind
from serfd.features.status.feature import StatusFeature
from tests.sweep.deploys import known_deploys
from tests.sweep.links import SLOWS_DOWN
from tests.sweep.shop.site import STARTING

NEWS = 10.0
"""Seconds in which every member must have heard that an instance is passing."""
SURPRISE = 5.0
"""Seconds after a link has become slow in which `status -all` may still wait only as long as on a
LAN, with that profile. Until the first late ack, the member looks like a dead one."""
ASK_EVERY = 5
"""Seconds between two `status -all`, which the members take turns to run."""


class DelayAudit:
    """Call `look` each second after the first deploy, and `conclude` at the end."""

    def __init__(self, shop, shares, complain):
        self._shop, self._shares, self._complain = shop, shares, complain
        self._passing_since = dict.fromkeys(shop.hosts, inf)
        """Since when each host has had a passing instance, in its own eyes."""
        self._holders = self._holders_now()
        self._looks = 0

    def look(self):
        shop = self._shop
        self._shares.judges("seconds of mere delay: no outage", condition=True)
        self._judge_instances()
        for alert in shop.alertmanager.firing():
            if alert.get("severity") == "critical" and alert.get("service") != STARTING:
                self._complain(f"false alert: {alert}")
        if (holders := self._holders_now()) != self._holders or len(holders) != 1:
            self._complain(f"holder: {holders} instead of {self._holders}")
        turn, rest = divmod(self._looks, ASK_EVERY)
        if not rest:
            shop.spawn(self._ask(shop.plan.names[turn % len(shop.hosts)]))
        self._looks += 1

    def conclude(self):
        shop = self._shop
        for process in shop.started:
            for _, event in process.events:
                if isinstance(event, MemberEvent) and event.kind is MemberEventKind.FAILED:
                    self._complain(f"false failure: {process.name} of {event.members[0].name}")
        for what, error in shop.orders:
            if self._shares.judges("drains over a slow link succeed", condition=True) and error:
                self._complain(f"failed drain: {what}: {error}")
        for key, host in shop.hosts.items():
            results = {it.version: it.result for it in known_deploys(host.daemon.agent)}
            for version in map(str, range(len(shop.versions))):
                self._shares.judges("deploys over a slow link succeed", condition=True)
                if (result := results.get(version)) != "succeeded":
                    self._complain(f"failed deploy: on {key}, version {version} is {result}")
            if host.version != len(shop.versions) - 1:
                self._complain(f"failed deploy: {key} has version {host.version}")

    def _holders_now(self):
        return [key for key, host in self._shop.hosts.items() if host.holds]

    def _judge_instances(self):
        """No member takes an instance for anything but passing, once it has been so for a while."""
        now = self._shop.now
        passing = {key: _passing(host.daemon.agent) for key, host in self._shop.hosts.items()}
        for key, since in self._passing_since.items():
            since = self._passing_since[key] = min(since, now) if key in passing[key] else inf
            for reader, listed in passing.items():
                if since < now - NEWS and key not in listed:
                    self._complain(f"false outage: {reader} has no passing instance of {key}")

    async def _ask(self, asker):
        shop = self._shop
        is_new = any(shop.now < it.time + SURPRISE for it in shop.happened(SLOWS_DOWN))
        status = await StatusFeature.of(shop.hosts[asker].daemon.agent).overview.read()
        is_due = shop.plan.profile == "wan" or not is_new
        if self._shares.judges("a slow member is not silent", is_due) and status.silent:
            self._complain(f"silent: {asker} has no status of {status.silent}")
        rows = [*status.outages, *(it for it in status.problems if it.is_outage)]
        if rows := [it for it in rows if STARTING not in it.cause]:
            self._complain(f"false row: {asker} shows {rows[0].cause}")
        if status.doubt:
            self._complain(f"doubt: {asker} cannot tell what is down: {status.doubt}")


def _passing(agent):
    """Return the members that a daemon lists with a passing instance of `web`."""
    return {
        member.name
        for member in agent.members()
        if any(it.name == "web" and it.health == "passing" for it in member.services)
    }
