"""The operator who deploys the service `app`, and what that has really done to each host."""

import json
from math import inf

DEPLOY_TIME = 30.0
"""Seconds in which a deploy ends, and in which members learn that a host has come or gone."""
REPAIR_DELAY = 150.0
"""Seconds for which nothing must have changed before the operator repeats a deploy."""


class Deploys:
    """Call `tick` each second."""

    def __init__(self, site):
        self._site = site
        self.outcomes = dict.fromkeys(site.plan.apps, "done")
        """For each host: `done`; `failed` if its program has; `missed` if the others have
        succeeded while it was away; or `unclear` if other faults may have stopped the deploy."""
        self._count = 0
        self._began_at = self._changed_at = -inf
        self._situation = None
        self._succeeded = set()
        """The hosts on which the program has succeeded since the latest request."""

    @property
    def is_running(self):
        return self._site.now < self._began_at + DEPLOY_TIME

    def request(self):
        """Ask for a deploy on a member that works, unless one is running."""
        site = self._site
        if not self.is_running and (askers := [it for it in site.hosts.values() if it.is_in_touch]):
            site.record.note(askers[0].name, "deploys")
            self._count, self._began_at, self._succeeded = self._count + 1, site.now, set()
            request = json.dumps({"job": "deploy", "id": f"{self._count:016x}"})
            site.user_event(askers[0].name, "run", request.encode())
            site.after(DEPLOY_TIME, self._conclude)

    def ran(self, key, *, works):
        """A host has run the deploy's program, perhaps for a request that has reached it late."""
        if works:
            self._succeeded.add(key)
        if not (works and self.is_running and self.outcomes[key] == "done"):
            self.outcomes[key] = "unclear" if works else "failed"

    def tick(self):
        """Note whether anything has changed, and repeat a deploy that has not reached all hosts."""
        site = self._site
        situation = [(it.daemon, it.is_in_touch, _is_broken(it)) for it in site.hosts.values()]
        if situation != self._situation or site.link != "whole":
            self._situation, self._changed_at = situation, site.now
        hosts = [site.hosts[key] for key in self.outcomes]
        is_ready = all(it.is_in_touch and not _is_broken(it) for it in hosts)
        is_due = site.now > max(self._changed_at, self._began_at) + REPAIR_DELAY
        if is_ready and is_due and set(self.outcomes.values()) != {"done"}:
            self.request()

    def _conclude(self):
        hosts = [self._site.hosts[key] for key in self.outcomes]
        present = [it for it in hosts if it.power == "on" and not it.faults["network"]]
        has_succeeded = (
            self._changed_at < self._began_at - DEPLOY_TIME
            and present
            and all(it.name in self._succeeded and not _is_broken(it) for it in present)
        )
        for host in hosts:
            if has_succeeded and host in present:
                self.outcomes[host.name] = "done"
            elif has_succeeded and self.outcomes[host.name] == "done":
                self.outcomes[host.name] = "missed"
            elif self.outcomes[host.name] != "failed":
                self.outcomes[host.name] = "unclear"


def _is_broken(host):
    return any(host.faults[program] for program in ("app", "disk", "deploy"))
