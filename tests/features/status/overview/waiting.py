"""`Client`: does what `serfctl event -wait`, `outcome` and `deliveries -all` do."""

from math import inf

from twisted.internet.defer import Deferred

from serfd.client.envelopes import envelope
from serfd.features.status.feature import StatusFeature
from serfd.features.status.overview.event_wait import EventWait


class Client:
    def __init__(self, cluster, member="n1"):
        self.cluster, self._member = cluster, member

    def begin(self, name="deploy", payload="v1", **options):
        """Send an event, and return its `Waiting` without letting time pass."""
        return Waiting(self.cluster, self._agent, name, payload, **options)

    def wait(self, *event, **options):
        return self.begin(*event, **options).finish()

    def look_up(self, name="deploy", payload=None, *, since=inf, **options):
        """Do what `serfctl outcome` does."""
        return self.begin(name, payload, since=since, **options).finish()

    def unfinished(self, plugin="", since=0):
        return self.cluster._wait.coroutine(
            StatusFeature.of(self._agent).delivery_survey.read(plugin, since)
        )

    def pass_time(self, seconds):
        """Let time pass, without waiting for hooks as the cluster's own steps do."""
        self.cluster.simulation.pass_time(seconds)

    @property
    def _agent(self):
        return self.cluster._hosts[self._member].daemon.agent


class Waiting:
    def __init__(
        self,
        cluster,
        agent,
        name,
        payload,
        *,
        coalesce=False,
        timeout=60,
        plugin="",
        is_admin=True,
        nodes=None,
        tags=None,
        since=None,
        caller="",
        resumes=None,
    ):
        async def wait():
            wire_name = envelope(name, nodes, tags)
            survey = StatusFeature.of(agent).event_survey
            sender = EventWait(agent, survey, wire_name, plugin, is_admin=is_admin, caller=caller)
            if resumes:
                event = sender.resume(*resumes.identity, resumes.seen)
                self.identity, self.seen_before = resumes.identity, resumes.seen
            elif since is None:
                sent_at, counted = agent.wall_clock(), sender.member_count
                event = await sender.send(payload.encode(), coalesce=coalesce)
                self.identity = event.ltime, event.payload, sent_at, counted
            else:
                event = await sender.find(payload and payload.encode(), since)
            await sender.follow(event, timeout, self.records.append)
            self.seconds = cluster.now - began

        began = cluster.now
        self._cluster, self._timeout = cluster, timeout
        self.records = []
        self.seconds = None
        self.seen_before = ""
        self.over = Deferred.fromCoroutine(wait())

    def finish(self):
        self._cluster._wait.deferred(self.over, takes=self._timeout)
        return self

    @property
    def result(self):
        return self.records[-1]["Result"]

    @property
    def seen(self):
        """What serfctl would hand to the next daemon."""
        return [self.seen_before, *(it["Seen"] for it in self.records if "Seen" in it)][-1]

    @property
    def superseded(self):
        return self.records[-1]["Superseded"]

    @property
    def states(self):
        """By member, the states of its rows."""
        states = {}
        for row in self.records[-1]["Members"]:
            states.setdefault(row["member"], []).append(row["state"])
        return {member: " ".join(found) for member, found in states.items()}

    def detail(self, member):
        rows = self.records[-1]["Members"]
        return " ".join(row["detail"] for row in rows if row["member"] == member)
