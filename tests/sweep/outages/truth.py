"""What is really down on a site and what is well. Nothing here asks a daemon."""

from math import inf
from typing import NamedTuple

from serfd.agent.outages.rules import STARTING_TIME
from tests.sweep.outages.plan import POOL, RETURN_TIMEOUT
from tests.sweep.outages.site import CONTAINER


class Thing(NamedTuple):
    """Something that should run."""

    kind: str
    """`member`, `instance`, `service`, `check`, `resource`, `job`, `deploy` or `link`."""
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


CHECK_TIME = 45.0
"""Seconds in which a broken check has failed often enough, and a reporter has heard of that."""
WAKING_TIME = 15.0
"""Seconds after a pause in which a daemon has run its checks again."""
WELL = State(is_down=False)
LINK = Thing("link", "between two sides")
"""Each side takes the other for dead, so the failure of any member tells that it is broken."""
QUEUE = Thing("resource", "queue")
"""It can fail while a host holds it, so a warning tells of it as well as an outage does."""
QUEUE_STAYS = Thing("warning", QUEUE.name)
"""That `queue` stays where a required check warns is true while it works. If it then fails there,
the same alert stays open, and tells of that."""


class Truth:
    """Call `states` at least once a second."""

    def __init__(self, site):
        self._site = site
        self.attended_at = dict.fromkeys(site.hosts, 0.0)
        """When each daemon last ran and was not cut off."""
        self.absent_at = dict.fromkeys(site.hosts, 0.0)
        """When each daemon last did not."""
        self.cut_off_at = dict.fromkeys(site.hosts, -inf)
        """When each host last had no network."""
        self.paused_at = dict.fromkeys(site.hosts, -inf)
        """When each daemon was last paused."""
        self._lost_at = dict.fromkeys(site.hosts, -inf)
        """When each was last paused, cut off or without power. A restart changes no verdict."""
        self._was_stopped = dict.fromkeys(site.hosts, False)
        """Whether each host's container was stopped when the others could last hear of it."""
        self._unmissed = set()
        """The hosts that an operator has forced out, and that have not had a whole link since."""
        self._failing_since = {}
        """When `disk` began to fail on each host."""
        self._witnesses = {"app": set(), "web": set()}
        """The hosts that expect a service, and have seen it down since it last served."""
        self._down_since = dict.fromkeys(self._witnesses, inf)

    def states(self):
        """Return the state of each thing that has one now."""
        site, plan = self._site, self._site.plan
        for key, host in site.hosts.items():
            (self.attended_at if host.is_in_touch else self.absent_at)[key] = site.now
            if host.power != "on" or host.is_paused or host.faults["network"]:
                self._lost_at[key] = site.now
            if host.is_paused:
                self.paused_at[key] = site.now
            if host.faults["network"]:
                self.cut_off_at[key] = site.now
            elif site.link == "whole":
                self._was_stopped[key] = host.container in ("stopped", "absent")
            if host.is_written_off:
                self._unmissed.add(key)
            elif host.is_in_touch and site.link == "whole":
                self._unmissed.discard(key)
        if site.link != "whole":  # the sides rightly disagree about all else
            is_plain = site.link == "broken" and all(it.power == "on" for it in site.hosts.values())
            is_plain &= not site.side <= self._unmissed
            self._witnesses = {service: set() for service in self._witnesses}
            self._down_since = dict.fromkeys(self._witnesses, inf)
            # As for a member that is cut off: a side that has rebooted is still expected back.
            limit = min(self._time_to_return(site.hosts[key]) for key in site.side)
            return {LINK: State(True, limit, hosts=tuple(site.hosts))} if is_plain else {}
        found = {Thing("member", key): self._member(host) for key, host in site.hosts.items()}
        for service, keys in ("app", plan.apps), ("web", plan.engines):
            hosts = [site.hosts[key] for key in keys]
            instance = CONTAINER if service == "web" else service
            found |= {
                Thing("instance", instance, it.name): self._instance(it, service) for it in hosts
            }
            found[Thing("service", service)] = self._as_expected(
                hosts, service, self._service(hosts, service)
            )
        for id_ in POOL if plan.pool else ():
            found[Thing("instance", id_, plan.pool)] = self._instance(site.hosts[plan.pool], id_)
        found[Thing("check", "disk")] = self._check()
        found[Thing("resource", "db")] = self._resource()
        found[QUEUE] = queue = self._queue()
        found[QUEUE_STAYS] = self._queue_stays(queue)
        found[Thing("job", "backup")] = self._job(site.hosts[plan.worker])
        found[Thing("deploy", "app")] = self._deploy()
        return {thing: state for thing, state in found.items() if state is not None}

    def _is_there(self, host):
        return self._lost_at[host.name] < self._site.now

    def _time_to_return(self, host):
        """What has not passed since a reboot is in maintenance until `return_timeout`."""
        return max(0.0, host.rebooted_at + RETURN_TIMEOUT - self._site.now)

    def _member(self, host):
        """A paused daemon is neither down nor well: its host works, but nobody can know."""
        if host.is_written_off:
            return WELL
        if host.power == "rebooting":
            return State(is_down=True, limit=RETURN_TIMEOUT)
        if _is_gone(host):
            return State(is_down=True, limit=self._time_to_return(host))
        return State(is_down=False, hosts=(host.name,)) if self._is_there(host) else None

    def _instance(self, host, service):
        """The alert of a missing member, or of the member's own check, stands for its instances."""
        if host.is_written_off:
            return WELL
        if not self._is_there(host) or self._may_be_withdrawn(host, service):
            return None
        if host.container in ("crashed", "looping") if service == "web" else host.faults[service]:
            return State(is_down=True, limit=self._time_to_return(host), hosts=(host.name,))
        return None if host.faults["disk"] else State(is_down=False, hosts=(host.name,))

    def _may_be_withdrawn(self, host, service):
        """A deploy that fails keeps an instance in maintenance, and its own alert tells of that."""
        deploys = self._site.deploys
        if service != "app":
            return False
        is_failing = deploys.is_running and (host.faults["app"] or _is_gone(host))
        return is_failing or deploys.outcomes[host.name] in ("failed", "unclear")

    def _service(self, hosts, service):
        wanted = [
            host for host in hosts
            if not host.is_written_off
            and (service == "app" or host.container not in ("stopped", "absent"))
        ]  # fmt: skip
        states = [
            self._member(it)
            if _is_gone(it) and not self._may_be_withdrawn(it, service)
            else self._instance(it, service)
            for it in wanted
        ]
        well = [state for state in states if state and not state.is_down]
        if service == "app" and self._site.deploys.is_running and len(well) < len(hosts):
            return None  # the deploy drains the only instance that works
        if well:
            return well[0]
        if not states and self._site.plan.expecting:
            return self._vanished(hosts) if service == "web" else None
        if not states:
            return WELL if all(self._is_there(it) or it.is_written_off for it in hosts) else None
        is_unheard_of = service == "web" and any(self._was_stopped[it.name] for it in wanted)
        if None in states or is_unheard_of:
            return None
        knowing = tuple(key for state in states for key in state.hosts)
        return State(is_down=True, limit=max(state.limit for state in states), hosts=knowing)

    def _vanished(self, hosts):
        """Only a host with the setting knows that `web` should run."""
        knowing = self._expecting()
        if not (knowing and all(self._is_there(it) or it.is_written_off for it in hosts)):
            return None
        # What has vanished during a reboot is expected back.
        limit = RETURN_TIMEOUT if any(map(self._time_to_return, hosts)) else 0.0
        return State(is_down=True, limit=limit, hosts=knowing)

    def _as_expected(self, hosts, service, state):
        """Return the state of a service for the hosts that expect it, given that for all others.

        A failed deploy excuses nothing, a reboot excuses only its own instance, and neither ends
        an outage.
        """
        site, knowing = self._site, self._expecting()
        has_failed = service == "app" and all(
            site.deploys.outcomes[it.name] == "failed" and self._is_there(it) for it in hosts
        )
        if has_failed and knowing:
            state = State(is_down=True, hosts=(*knowing, *(it.name for it in hosts)))
        if state is None or not state.is_down:
            self._witnesses[service], self._down_since[service] = set(), inf
            return state
        is_planned = all(it.power == "rebooting" or self._time_to_return(it) for it in hosts)
        witnesses = tuple(key for key in knowing if key in self._witnesses[service])
        if state.limit and (excusing_nothing := witnesses if is_planned else knowing):
            state = State(is_down=True, hosts=state.hosts + excusing_nothing)
        since = inf if state.limit or not knowing else min(self._down_since[service], site.now)
        self._down_since[service] = since
        if site.now - since > STARTING_TIME:
            self._witnesses[service].update(knowing)
        return state

    def _expecting(self):
        """Return the hosts with expectations whose own start is over. A restart is no new start."""
        site = self._site
        return tuple(
            key for key in site.plan.expecting
            if site.now - self._lost_at[key] > STARTING_TIME
            and not self._time_to_return(site.hosts[key])
        )  # fmt: skip

    def _check(self):
        """The same problem on several members is one alert."""
        failing = [host for host in self._site.hosts.values() if host.faults["disk"]]
        there = [host for host in failing if self._is_there(host)]
        now, before = self._site.now, self._failing_since
        self._failing_since = since = {host.name: before.get(host.name, now) for host in there}
        if since and before.keys() - since.keys() and now - min(since.values()) < CHECK_TIME:
            return None  # it has recovered on one host, and is not yet critical on the other
        if there:
            return State(is_down=True, limit=self._time_to_return(there[0]), hosts=(there[0].name,))
        warns = any(host.faults["reserve"] for host in self._site.hosts.values())
        # Just after a reboot, a daemon rightly says that the check has not passed yet.
        rebooted = tuple(key for key, it in self._site.hosts.items() if self._time_to_return(it))
        # One that has just woken up has not run the check since its pause began.
        woken = tuple(key for key, at in self.paused_at.items() if 0 < now - at < WAKING_TIME)
        return None if failing or warns else State(is_down=False, hosts=rebooted + woken)

    def _resource(self):
        """Only its candidates know of it. If none is there, their own alerts stand for it."""
        hosts, candidates = self._site.hosts.values(), tuple(self._site.plan.candidates)
        if holders := [host for host in hosts if host.holds]:
            there = tuple(host.name for host in holders if self._is_there(host))
            return State(is_down=False, hosts=there) if there else None
        is_known = any(self._is_there(host) for host in hosts if host.name in candidates)
        return State(is_down=True, hosts=candidates) if is_known else None

    def _queue(self):
        """It is down from a failure until it works on any host, for the daemons that saw one."""
        there = [host for host in self._site.hosts.values() if self._is_there(host)]
        if any(it.is_attended and it.queue_failed_under is it.daemon for it in there):
            return State(is_down=True, hosts=tuple(self._site.plan.candidates))
        working = tuple(it.name for it in there if it.queue_checks and it.queue_checks[-1])
        return State(is_down=False, hosts=working) if working else None

    def _queue_stays(self, queue):
        """That warning is false while `queue` works, and `disk` passes on its holder."""
        holders = [it for it in self._site.hosts.values() if it.queue_checks is not None]
        may_warn = any(it.faults["reserve"] or it.faults["disk"] for it in holders)
        return None if may_warn or queue is None or queue.is_down else queue

    def _job(self, host):
        """A job is down from a run that has failed, or was missed, until the next success."""
        if not self._is_there(host):
            return None
        every = self._site.plan.backup_every
        last_due = (self._site.now - 1) // every * every  # a run takes a moment
        is_down = host.has_backup_failed or host.backup_at < last_due
        return State(is_down=is_down, hosts=(host.name,))

    def _deploy(self):
        """A host learns that it has missed a deploy only from the other one that has the job."""
        deploys, hosts = self._site.deploys, self._site.hosts
        there = {key: it for key, it in deploys.outcomes.items() if self._is_there(hosts[key])}
        if failed := [key for key, it in there.items() if it == "failed"]:
            return State(is_down=True, hosts=(failed[0],))
        if deploys.is_running:
            return None
        if sorted(there.values()) == ["done", "missed"]:
            return State(is_down=True, hosts=tuple(there))
        return WELL if set(deploys.outcomes.values()) == {"done"} else None


def _is_gone(host):
    """Whether nobody can use a host, because it is off or cut off."""
    return host.power != "on" or bool(host.faults["network"])
