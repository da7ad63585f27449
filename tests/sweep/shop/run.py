"""One run of the example site, judged by the requests that its balancers could really serve."""

import traceback
from math import inf
from pathlib import Path
from tempfile import TemporaryDirectory

from serfd.sim.truth import Shares
from serfd.system.logs.formats import details_of
from tests.sweep.audits import Complaint
from tests.sweep.shop.delay_audit import DelayAudit
from tests.sweep.shop.plan import FOR_GOOD, GOOD
from tests.sweep.shop.site import Shop
from tests.sweep.stand_ins import IN_MEMORY, logging_to

FIRST_DEPLOY = 120
"""Seconds in which the first deploy must have installed the application."""
RECOVERY = 300
"""Seconds after the last fault at which the site must serve with all hosts."""
PATIENCE = 120
"""Seconds without a served request after which an outage must be reported."""
REPORTING = 30
"""Seconds for which a member must have been able to judge and to post."""


class ShopRun:
    """Plays a plan, and has the complaints."""

    def __init__(self, plan):
        self.plan, self.shares, self.complaints = plan, Shares(), []
        self._served_at = dict.fromkeys(plan.balancers, 0.0)
        """When each balancer could last serve a request, or was out for planned work."""
        self._able_since = dict.fromkeys(plan.names, inf)
        with TemporaryDirectory(prefix="sweep-", dir=IN_MEMORY) as folder:
            self.fleet = shop = Shop(plan, Path(folder))
            with logging_to(shop):
                try:
                    self._install()
                    self._play()
                    self._judge_recovery()
                except Exception:  # noqa: BLE001 - it must not end a sweep of many seeds
                    self._complain(f"error: {traceback.format_exc(-6)}")
                for daemon in filter(None, (one.daemon for one in shop.hosts.values())):
                    daemon.end()
        for at, record in shop.log:
            if "Traceback" in (details := details_of(record) or ""):
                what = f"error: {record.name}: {record.getMessage()}\n{details}"
                self.complaints.append(Complaint(at, what))

    def _install(self):
        shop = self.fleet
        for name in self.plan.names:
            shop.pass_time(0.1)
            shop.start(name)
        shop.pass_time(15)
        shop.deploy(0, GOOD)
        shop.pass_time(FIRST_DEPLOY)
        self._judge_recovery()
        self._served_at = dict.fromkeys(self.plan.balancers, shop.now)

    def _play(self):
        shop, steps = self.fleet, self.plan.steps
        for step in steps:
            shop.after(step.at, getattr(shop, step.method), *step.arguments)
        ends = (step.at + step.arguments[0] % FOR_GOOD for step in steps)
        calm_since = shop.now + max(ends, default=0)
        delays = DelayAudit(shop, self.shares, self._complain) if self.plan.is_gentle else None
        while shop.now < calm_since + (PATIENCE if delays else RECOVERY):
            shop.pass_time(1.0)
            self._judge_reports()
            if delays:
                delays.look()
            if not all(map(self._is_well, shop.hosts.values())):
                calm_since = max(calm_since, shop.now)
            calm_since = max(calm_since, shop.operated_at)
        if delays:
            delays.conclude()

    def _is_well(self, host):
        """Whether the host has no fault. The test of a bad version is one while it goes on."""
        is_testing = host.script is not None and self.fleet.versions[host.version or 0] != GOOD
        return host.is_in_touch and not any(host.faults.values()) and not is_testing

    def _judge_recovery(self):
        """Each balancer sends requests to exactly the hosts that no operator has taken out."""
        shop = self.fleet
        wanted = shop.hosts.keys() - shop.taken_out
        self.shares.judges("the site serves again", condition=True)
        for key in self.plan.balancers:
            if (servers := shop.hosts[key].balancer.servers) != wanted:
                self._complain(f"servers: {key} has {sorted(servers)}, not {sorted(wanted)}")
        for key in sorted(wanted):
            if not shop.hosts[key].answers:
                self._complain(f"no answer: {key} has version {shop.hosts[key].version}")

    def _judge_reports(self):
        """A balancer that has served nothing for two minutes has an alert about an outage."""
        shop, now = self.fleet, self.fleet.now
        in_touch = [it for it in shop.hosts.values() if it.is_in_touch]
        for key, host in shop.hosts.items():
            # A member that meets no other cannot tell who is at fault.
            is_able = host in in_touch and in_touch[1:] and not host.faults["receiver"]
            self._able_since[key] = min(self._able_since[key], now) if is_able else inf
        can_report = min(self._able_since.values()) < now - REPORTING
        for key in self.plan.balancers:
            host = shop.hosts[key]
            is_there = host.is_up and not host.faults["network"]
            if host.power == "rebooting" or (is_there and shop.serves(host)):
                self._served_at[key] = now
            if now - self._served_at[key] < PATIENCE:
                continue
            is_due = self.shares.judges("seconds without service are reported", can_report)
            if is_due and not any(_explains(it, key) for it in shop.alertmanager.firing()):
                seconds = now - self._served_at[key]
                self._complain(f"unreported outage: {key} has served nothing for {seconds:.0f} s")

    def _complain(self, what):
        self.complaints.append(Complaint(self.fleet.now, what))


def _explains(alert, balancer):
    """Whether an alert says that the service is down, or this balancer, or its file."""
    if alert["alertname"] == "SerfServiceDown":
        return alert["service"] == "web"
    if alert.get("member") != balancer:
        return False
    is_about_file = alert.get("severity") == "critical" and "haproxy.cfg" in str(alert)
    return alert["alertname"] == "SerfMemberFailed" or is_about_file
