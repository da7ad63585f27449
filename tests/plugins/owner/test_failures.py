"""A resource that has failed is a warning, and one alert, until it works on some member."""

from itertools import pairwise
from types import SimpleNamespace

import pytest
from twisted.internet.task import Clock, deferLater

from plugins import owner
from serfd.agent.asking import INTERVAL, pack, unpack
from serfd.features.failover.operations.reports import ResourceReport
from serfd.features.failover.resources.fitness import GivingUp
from serfd.features.failover.resources.unit_watch import UnitState
from serfd.hooks import OwnedResource, ProcessResult, ResourceSettings, Status
from tests.plugins.agents import agent_in
from tests.plugins.webhook.firing_alerts import Firing

pytestmark = pytest.mark.slow

PAIR = ["n1", "n2"]
ALERT = {"alertname": "SerfProblem", "kind": "owner", "subject": "owner db", "severity": "warning"}
RUNS = "active running success"
PAUSES = "activating auto-restart exit-code"


def runs(age):
    return RUNS, 0


def retries(age):
    return PAUSES, age // 3


def needs_200_s(age):
    return retries(age) if age < 200 else (RUNS, 66)


def crashes(age):
    return RUNS, age // 5


def hits_its_limit(age):
    return (PAUSES, 1) if age < 1 else ("failed failed exit-code", 5)


class Hosts:
    """Runs `owner` on n1 and n2, with a `systemctl` that answers as systemd 252 does.

    `units` has a function for each unit or `unit@node`. It takes the seconds since the unit's
    start, and returns its states and its `NRestarts`. The check `is-active` asks the same function.
    """

    def __init__(self, cluster):
        self.cluster, self.units, self.began = cluster, {}, {}
        self.starts = []
        """The time, the unit and the node of each `systemctl start` that found a unit at rest."""
        hosts = self

        class Plugin(owner.Plugin):
            def __init__(self, agent, settings):
                agent.run = lambda argv, **_: hosts.run(agent, argv)
                super().__init__(agent, settings)

        self.plugin = Plugin

    def load(self, **things):
        for name, own in things.items():
            own["unit"] = f"{name}.service"
            own |= {} if "follows" in own else {"prefer": PAIR, "settle": "0s"}
        self.cluster.load(self.plugin, "owner", on=PAIR, things=things)

    def shown(self, unit, node):
        if (unit, node) not in self.began:
            return "inactive dead success", 0
        behaviour = self.units.get(f"{unit}@{node}") or self.units.get(unit, runs)
        return behaviour(int(self.cluster.now - self.began[unit, node]))

    def run(self, agent, argv):
        result = self.systemctl(agent.name, argv)
        return deferLater(agent.reactor, 0, lambda: result)

    def systemctl(self, node, argv):
        unit = argv[-1].removesuffix(".service")
        if "stop" in argv:
            self.began.pop((unit, node), None)
        elif "start" in argv and not self.shown(unit, node)[0].startswith("activ"):
            self.began[unit, node] = self.cluster.now
            self.starts.append((self.cluster.now, unit, node))
        states, restarts = self.shown(unit, node)
        output = "ActiveState={}\nSubState={}\nResult={}\nNRestarts={}\nRestart=on-failure\n"
        fails = ("start" in argv or "is-active" in argv) and states != RUNS
        shown = (output if "show" in argv else "{}\n").format(*states.split(), restarts).encode()
        return ProcessResult(int(fails), shown, b"", False, 0.0)

    def turns(self, unit="db"):
        """Return the seconds between the starts of a unit, in tens."""
        times = [at for at, name, _ in self.starts if name == unit]
        return [round(later - at, -1) for at, later in pairwise(times)]

    def warnings(self):
        found = (it for node in PAIR for it in self.cluster.problems(on=node))
        return [it for it in found if it.kind == "owner"]


@pytest.fixture
def hosts(serf_cluster):
    return Hosts(serf_cluster(2))


@pytest.fixture
def firing(hosts, receiver):
    url = f"http://{receiver.address}"
    hosts.cluster.load("webhook", url=url, format="alertmanager", events=["problems"])
    return Firing(hosts.cluster, receiver)


@pytest.mark.parametrize(
    ("settings", "due", "labels"),
    [
        ({"give_up_after": "100s"}, 105, {"member": "n1"}),
        ({"give_up_after": "10s", "check": ["is-active", "db"]}, 70, {}),
    ],
    ids=["after a minute", "when a second member fails"],
)
def test_a_resource_that_fails_everywhere_is_one_alert_until_it_works(
    hosts, firing, settings, due, labels
):
    hosts.units["db"] = retries
    hosts.load(db=settings)
    hosts.cluster.run(due)
    for _ in range(30):
        assert firing() == [ALERT | labels]
        assert {it.is_outage for it in hosts.warnings()} == {False}
        hosts.cluster.run(5)
    assert len(hosts.starts) >= 3
    hosts.units["db"] = runs
    hosts.cluster.run(25)
    assert hosts.warnings() == []
    hosts.cluster.run(75)
    assert (firing(), len(firing.last)) == ([], 1)


def test_two_pairs_have_an_alert_each_for_resources_with_one_name(serf_cluster, receiver):
    hosts = Hosts(cluster := serf_cluster(4))
    url = f"http://{receiver.address}"
    cluster.load("webhook", url=url, format="alertmanager", events=["problems"])
    firing = Firing(cluster, receiver)
    hosts.units["db"] = retries
    for role, pair in {"a": PAIR, "b": ["n3", "n4"]}.items():
        for node in pair:
            cluster.update_tags(node, role=role)
        db = {"unit": "db.service", "tags": {"role": role}, "prefer": pair, "settle": "0s"}
        db["give_up_after"] = "0s"
        cluster.load(hosts.plugin, "owner", on=pair, things={"db": db})
        cluster.run(105)
    assert firing() == [ALERT | {"member": "n1"}, ALERT | {"member": "n3"}]
    hosts.units["db@n1"] = runs
    cluster.run(80)
    assert firing() == [ALERT | {"member": "n3"}]


def test_a_failover_that_helps_raises_no_alert(hosts, firing):
    hosts.units["db@n1"] = retries
    hosts.load(db={"give_up_after": "70s"})
    hosts.cluster.run(75)
    assert [it.cause for it in hosts.warnings()] == [
        "owner db failed here, and has worked on no member since. "
        "Last warning: owner db is held, but its unit db.service cannot start"
    ]
    hosts.cluster.run(200)
    assert (hosts.warnings(), firing(), firing.last) == ([], [], {})


@pytest.mark.parametrize("seconds", [60, 65])
def test_a_member_that_was_cut_off_ends_its_warning_as_soon_as_it_returns(serf_cluster, seconds):
    hosts = Hosts(cluster := serf_cluster(3))
    hosts.units["db"] = retries
    db = {"unit": "db.service", "check": ["is-active", "db"], "give_up_after": "10s", "quorum": 2}
    cluster.load(hosts.plugin, "owner", on=[*PAIR, "n3"], things={"db": db})
    cluster.run(200)
    with cluster.simulation.partition({"n1"}):
        hosts.units["db"] = runs
        cluster.run(seconds)
        assert any("worked on no member" in it.cause for it in hosts.warnings())
    while any(cluster.member(it, seen_by="n1").status is Status.FAILED for it in ("n2", "n3")):
        cluster.run(0.01)
    # The holder ignores the first question if it has not yet heard that n1 is back.
    cluster.run(INTERVAL + 0.02)
    assert not any("worked on no member" in it.cause for it in hosts.warnings())


@pytest.mark.parametrize("has_worked", [True, False])
def test_a_member_that_was_paused_lists_its_warning_only_if_that_is_true(serf_cluster, has_worked):
    hosts = Hosts(cluster := serf_cluster(3))
    hosts.units["db"] = retries
    db = {"unit": "db.service", "check": ["is-active", "db"], "give_up_after": "10s", "quorum": 2}
    cluster.load(hosts.plugin, "owner", on=[*PAIR, "n3"], things={"db": db})
    cluster.run(200)
    hosts.units["db"] = runs if has_worked else retries
    reactor = cluster._hosts["n1"].daemon.reactor
    reactor.hold()
    cluster.simulation.pause("n1", 100)
    cluster.simulation.after(100, reactor.release)
    cluster.run(100.001)
    listed = []
    for _ in range(100):
        listed.append(any(it.kind == "owner" for it in cluster.problems(on="n1")))
        cluster.run(0.05)
    assert listed[-1] is any(listed) is not has_worked


def test_a_unit_that_keeps_crashing_is_a_warning_and_stays_if_told_to(hosts):
    hosts.units["db"] = crashes
    hosts.load(db={"give_up_after": "0s"})
    hosts.cluster.run(200)
    assert [it.cause for it in hosts.warnings()] == [
        "owner db is held, but its unit db.service keeps crashing"
    ]
    assert len(hosts.starts) == 1


def test_a_reload_that_does_not_help_keeps_the_warning(hosts):
    hosts.units["db"] = retries
    hosts.load(db={})
    hosts.cluster.run(35)
    changed = {"unit": "db.service", "prefer": PAIR, "settle": "0s", "gained": ["mend"]}
    hosts.cluster.reload("owner", on=PAIR, things={"db": changed})
    for _ in range(60):
        hosts.cluster.run(1)
        assert [it.cause.endswith("cannot start") for it in hosts.warnings()] == [True]
    assert len(hosts.starts) == 2


@pytest.mark.parametrize("end", ["removal", "maintenance"])
def test_the_warning_ends_when_the_resource_need_not_run(hosts, end):
    hosts.units["db"] = retries
    hosts.load(db={"tags": {"health": "(|passing)"}})
    hosts.cluster.run(35)
    assert hosts.warnings()
    if end == "removal":
        hosts.cluster.unload("owner", on=PAIR)
    for node in PAIR if end == "maintenance" else ():
        hosts.cluster.update_tags(node, health="maint")
    hosts.cluster.run(8)
    assert hosts.warnings() == []


def test_the_warning_ends_when_a_resource_without_candidates_is_removed(hosts):
    hosts.units["db"] = retries
    hosts.cluster.update_tags("n1", role="db")
    hosts.load(db={"tags": {"role": "db"}})
    hosts.cluster.run(45)
    hosts.cluster.update_tags("n1", role=None)
    hosts.cluster.run(2)
    assert hosts.warnings()
    hosts.cluster.unload("owner", on=PAIR)
    hosts.cluster.run(8)
    assert hosts.warnings() == []


@pytest.mark.parametrize("there", [runs, retries])
def test_the_warning_ends_if_the_resource_works_where_new_tags_have_moved_it(hosts, there):
    hosts.units |= {"db@n1": retries, "db@n2": there}
    for node in PAIR:
        hosts.cluster.update_tags(node, site=node)
    hosts.load(db={"tags": {"site": "n1"}})
    hosts.cluster.run(45)
    assert hosts.warnings()
    moved = {"unit": "db.service", "tags": {"site": "n2"}, "settle": "0s"}
    hosts.cluster.reload("owner", on=PAIR, things={"db": moved})
    hosts.cluster.run(25)
    assert (hosts.starts[-1][2], bool(hosts.warnings())) == ("n2", there is retries)


def test_the_report_of_an_older_holder_says_that_the_resource_works():
    assert unpack(pack(["owner", "db", b"key", "held", "n2"]), ResourceReport).is_working


def test_a_start_is_repeated_ever_less_often_after_systemd_has_given_up(hosts):
    hosts.units["db"] = hits_its_limit
    hosts.load(db={"give_up_after": "0s"})
    hosts.cluster.run(200)
    times = [at for at, *_ in hosts.starts]
    assert [round(b - a) for a, b in pairwise(times)] == [10, 1, 2, 4, 8, 16, 32, 60, 60]
    assert [it.cause for it in hosts.warnings()] == [
        "owner db is held, but its unit db.service cannot start"
    ]
    hosts.units["db"] = lambda age: hits_its_limit(age) if age > 5 else runs(age)
    hosts.cluster.run(200)
    assert len(hosts.starts) == len(times) + 1  # once a start has succeeded, none follows


def test_a_start_that_the_limit_refuses_is_an_outage_and_moves_in_time(hosts):
    hosts.units["db"] = lambda age: hits_its_limit(1)
    hosts.load(db={"give_up_after": "15s"})
    hosts.cluster.run(17)
    assert any(it.is_outage for it in hosts.warnings())
    assert hosts.starts[-1][2] == "n2"


def test_turns_grow_until_the_unit_comes_up_and_are_normal_afterwards(hosts):
    hosts.units["db"] = needs_200_s
    hosts.load(db={"give_up_after": "70s", "sticky": True})
    hosts.cluster.run(400)
    assert (hosts.turns(), hosts.warnings()) == ([70, 70], [])
    hosts.units["db"] = retries
    hosts.starts.clear()
    agent_in(hosts.cluster).resources.move("db", "n2")
    hosts.cluster.run(150)
    assert hosts.turns() == [70, 70]


def test_a_unit_that_has_come_up_since_the_last_look_is_not_given_up(hosts):
    hosts.units["db"] = lambda age: retries(age) if age < 52 else (RUNS, 17)
    hosts.load(db={"give_up_after": "55s"})
    hosts.cluster.run(90)
    assert (len(hosts.starts), hosts.warnings()) == (1, [])


def test_a_follower_that_fails_everywhere_moves_its_leader_ever_less_often(hosts):
    hosts.units["db"] = retries
    hosts.load(leader={"give_up_after": "70s"}, db={"follows": "leader"})
    hosts.cluster.run(710)
    assert hosts.turns("leader") == [70, 70, 280, 280]


@pytest.mark.parametrize(
    ("setting", "turns"), [(100, [100, 400, 1600, 3600, 3600]), (5000, [5000, 5000])]
)
def test_a_turn_grows_once_however_long_it_is_overdrawn_and_at_most_to_an_hour(setting, turns):
    clock = Clock()
    agent = SimpleNamespace(reactor=clock, later=lambda *_: lambda: None)
    giving_up = GivingUp(agent, setting, lambda: None)
    for turn in turns:
        assert giving_up.turn == turn
        for _ in range(9):
            giving_up.update(is_trying=True, has_succeeded=False, has_failed=True)
            giving_up.lengthen_next_turn()
            clock.advance(turn)
        giving_up.update(is_trying=False, has_succeeded=False, has_failed=False)


def test_a_resource_works_if_its_plugin_never_begins_to_supervise_it(serf_cluster):
    class Plugin:
        class Settings(ResourceSettings, frozen=True, kw_only=True):
            check: str = ""

        def __init__(self, agent, settings):
            self.resource = OwnedResource(agent, "db", settings, self.follow, start_max=1)
            self.holder = self.resource.holder(
                "db", take=self.step, release=self.step, changed=lambda: settings.check and tell()
            )
            unit = SimpleNamespace(name="", state=UnitState.UP, look=self.step)
            tell = self.resource.watch(settings.check, take=self.step, unit=unit)

        def follow(self):
            self.holder.want(is_wanted=self.resource.is_wanted)

        async def step(self):
            pass

    cluster = serf_cluster(1)
    cluster.load(Plugin, "own", check="false")
    cluster.run(35)
    assert [it.subject for it in cluster.problems()] == ["own db"]
    cluster.reload("own", check="")
    cluster.run(15)
    assert cluster.problems() == []


@pytest.mark.parametrize("own_process", [False, True])
def test_a_removed_plugin_loses_its_tag_and_its_warning_and_a_replaced_one_keeps_them(
    serf_cluster, own_process
):
    def state():
        cluster.run(8)
        return "unfit-db" in agent.tags, [it.subject for it in cluster.problems()]

    cluster = serf_cluster(1)
    agent = agent_in(cluster)
    things = {"db": {"gained": ["true"], "check": ["false"], "requires": ["data"]}}
    cluster.load("health", checks={"data": {"command": "exit 2", "failures": 1}})
    cluster.load("owner", things=things, own_process=own_process)
    cluster.run(35)
    assert state() == (True, ["data", "owner db"])
    cluster.reload("owner", things=things, own_process=not own_process)
    assert state() == (True, ["data", "owner db"])
    cluster.unload("owner")
    assert state() == (False, ["data"])
