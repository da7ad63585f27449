"""What is really down on a site and what is well. Nothing here asks a daemon."""

from math import inf
from typing import NamedTuple

from tests.sweep.outages.plan import RETURN_TIMEOUT
from tests.sweep.outages.site import CONTAINER


class Thing(NamedTuple):
    """Something that should run."""

    kind: str
    """`member`, `instance`, `service`, `check`, `resource` or `job`."""
    name: str
    host: str = ""
    """The host of an instance."""

    def __str__(self):
        return f"the {self.kind} {self.name}{self.host and f' on {self.host}'}"


class State(NamedTuple):
    """What is true of a thing in one second. A thing that has no state is neither down nor well."""

    is_down: bool
    """If not, it runs, or a person has said that it need not."""
    limit: float = 0.0
    """Seconds for which its own settings allow it to be down."""
    hosts: tuple[str, ...] = ()
    """The hosts whose daemons alone can know."""


WELL = State(is_down=False)


class Truth:
    """Call `states` each second."""

    def __init__(self, site):
        self._site = site
        self.attended_at = dict.fromkeys(site.hosts, 0.0)
        """When each daemon last ran."""
        self.absent_at = dict.fromkeys(site.hosts, 0.0)
        """When each daemon last did not."""
        self._lost_at = dict.fromkeys(site.hosts, -inf)
        """When each was last paused or without power. A daemon's restart changes no verdict."""

    def states(self):
        """Return the state of each thing that has one now."""
        site, plan = self._site, self._site.plan
        for key, host in site.hosts.items():
            (self.attended_at if host.is_attended else self.absent_at)[key] = site.now
            if host.power != "on" or host.is_paused:
                self._lost_at[key] = site.now
        found = {Thing("member", key): self._member(host) for key, host in site.hosts.items()}
        for service, keys in ("app", plan.apps), ("web", plan.engines):
            hosts = [site.hosts[key] for key in keys]
            instance = CONTAINER if service == "web" else service
            found |= {
                Thing("instance", instance, it.name): self._instance(it, service) for it in hosts
            }
            found[Thing("service", service)] = self._service(hosts, service)
        found[Thing("check", "disk")] = self._check()
        found[Thing("resource", "db")] = self._resource()
        found[Thing("job", "backup")] = self._job(site.hosts[plan.worker])
        return {thing: state for thing, state in found.items() if state is not None}

    def _is_there(self, host):
        return self._lost_at[host.name] < self._site.now

    def _member(self, host):
        """A paused daemon is neither down nor well: its host works, but nobody can know."""
        if host.is_written_off:
            return WELL
        if host.power != "on":
            return State(is_down=True, limit=RETURN_TIMEOUT if host.power == "rebooting" else 0.0)
        return State(is_down=False, hosts=(host.name,)) if self._is_there(host) else None

    def _instance(self, host, service):
        """The alert of a missing member, or of the member's own check, stands for its instances."""
        if host.is_written_off:
            return WELL
        if not self._is_there(host):
            return None
        if host.faults["app"] if service == "app" else host.container in ("crashed", "looping"):
            # What has not passed since a reboot is in maintenance until `return_timeout`.
            limit = max(0.0, host.rebooted_at + RETURN_TIMEOUT - self._site.now)
            return State(is_down=True, limit=limit, hosts=(host.name,))
        return None if host.faults["disk"] else State(is_down=False, hosts=(host.name,))

    def _service(self, hosts, service):
        wanted = [
            host for host in hosts
            if not host.is_written_off
            and (service == "app" or host.container not in ("stopped", "absent"))
        ]  # fmt: skip
        states = [
            self._instance(it, service) if it.power == "on" else self._member(it) for it in wanted
        ]
        if well := [state for state in states if state and not state.is_down]:
            return well[0]
        if not states:
            return WELL if all(self._is_there(it) or it.is_written_off for it in hosts) else None
        if None in states:
            return None
        knowing = tuple(key for state in states for key in state.hosts)
        return State(is_down=True, limit=max(state.limit for state in states), hosts=knowing)

    def _check(self):
        """The same problem on several members is one alert."""
        failing = [host for host in self._site.hosts.values() if host.faults["disk"]]
        if there := [host for host in failing if self._is_there(host)]:
            limit = max(0.0, there[0].rebooted_at + RETURN_TIMEOUT - self._site.now)
            return State(is_down=True, limit=limit, hosts=(there[0].name,))
        return None if failing else WELL

    def _resource(self):
        """Only its candidates know of it. If none is there, their own alerts stand for it."""
        hosts, candidates = self._site.hosts.values(), tuple(self._site.plan.candidates)
        if holders := [host for host in hosts if host.holds]:
            there = tuple(host.name for host in holders if self._is_there(host))
            return State(is_down=False, hosts=there) if there else None
        is_known = any(self._is_there(host) for host in hosts if host.name in candidates)
        return State(is_down=True, hosts=candidates) if is_known else None

    def _job(self, host):
        """After an absence of its daemon, the job may have been missed until it has run again."""
        if not self._is_there(host) or host.last_backup is None:
            return None
        if host.last_backup and host.backup_at < self.absent_at[host.name]:
            return None
        return State(is_down=not host.last_backup, hosts=(host.name,))
