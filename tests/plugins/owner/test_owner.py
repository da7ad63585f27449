"""The plugin `owner` on all nodes of simulated clusters."""

from itertools import product
from unittest import mock

import pytest

from serfd.config.settings import Config
from serfd.features.failover.protocol.knowledge import Knowledge
from serfd.hooks import ConfigError, Holder, HolderError, OwnedSettings, Status, Trust, hookimpl
from serfd.sim.cluster import Cluster
from tests.plugins.agents import agent_in
from tests.plugins.http.http_clients import TOKENS, get
from tests.sim.clusters import seeds

pytestmark = pytest.mark.slow  # together they take several seconds

NODES = [f"n{number}" for number in range(1, 6)]
THINGS = ("backup", "report", "sync")


@pytest.fixture
def held(tmp_path):
    """Where a file THING.NODE shows that a node has a thing."""
    folder = tmp_path / "held"
    folder.mkdir()
    return folder


def load(cluster, held, **settings):
    """Let all nodes run the plugin, with things that leave files in `held`."""
    for name in cluster.names:
        things = {
            thing: {
                "gained": ["touch", f"{held}/{thing}.{name}"],
                "lost": ["rm", "-f", f"{held}/{thing}.{name}"],
                **settings,
            }
            for thing in THINGS
        }
        cluster.load("owner", on=name, things=things)
    cluster.run(11)
    cluster.settle()


def holders(held, thing, nodes=NODES):
    return [name for name in nodes if (held / f"{thing}.{name}").exists()]


def test_each_thing_runs_on_one_member_and_moves_when_that_member_fails(serf_cluster, held):
    cluster = serf_cluster(5)
    load(cluster, held)
    before = {thing: holders(held, thing) for thing in THINGS}
    assert all(len(names) == 1 for names in before.values())
    (first,) = before["backup"]
    cluster.fail(first)
    cluster.run(1)
    cluster.settle()
    left = [name for name in NODES if name != first]
    for thing in THINGS:
        assert len(holders(held, thing, left)) == 1
        assert before[thing] in ([first], holders(held, thing, left))


def test_a_leave_waits_until_everything_is_released(serf_cluster, held):
    cluster = serf_cluster(3)
    load(cluster, held)
    (first,) = holders(held, "backup")
    seen = []
    other = next(name for name in cluster.names if name != first)
    cluster.simulation.processes[other].listeners.append(
        lambda event: seen.append(holders(held, "backup", [first]))
    )
    cluster.leave(first)
    assert seen[0] == []
    cluster.run(1)
    cluster.settle()
    assert len(holders(held, "backup")) == 1


def test_a_daemon_that_stops_without_leaving_releases_everything(serf_cluster, held):
    cluster = serf_cluster(1)
    load(cluster, held)
    assert holders(held, "backup") == ["n1"]
    cluster.stop("n1")
    assert holders(held, "backup") == []


@pytest.fixture
def systemctl(tmp_path, monkeypatch):
    """A program `systemctl` that only writes down its arguments."""
    log, program = tmp_path / "systemctl.log", tmp_path / "systemctl"
    program.write_text(f"#!/bin/sh\necho $* >> {log}\n")
    program.chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:/usr/bin:/bin")
    return log


def test_a_unit_is_started_on_the_owner_and_stopped_elsewhere(serf_cluster, systemctl):
    cluster = serf_cluster(2)
    thing = {"unit": "backup.timer", "prefer": ["n2"]}
    cluster.load("owner", on="n2", things={"backup": {"gained": ["true"], "prefer": ["n2"]}})
    cluster.load("owner", on="n1", things={"backup": thing})
    cluster.run(1)
    assert systemctl.read_text() == "--no-ask-password stop backup.timer\n"
    cluster.fail("n2")
    cluster.run(1)
    cluster.settle()
    assert systemctl.read_text().splitlines()[1:] == ["--no-ask-password start backup.timer"]
    assert "backup: taken" in cluster.log


def test_a_unit_that_is_still_starting_is_not_started_again(serf_cluster, systemctl):
    program = systemctl.with_name("systemctl")
    program.write_text(f"{program.read_text()}[ $1 = is-active ] && echo activating; exit 3\n")
    cluster = serf_cluster(1)
    cluster.load("owner", things={"backup": {"unit": "backup.service", "settle": "0s"}})
    cluster.run(100)
    reading = ("is-active ", "show ")
    calls = [it for it in systemctl.read_text().splitlines() if not it.startswith(reading)]
    assert calls == ["--no-ask-password start backup.service"]
    assert "backup: taken" in cluster.log


def test_a_unit_that_has_failed_is_a_warning_but_is_not_started_again(serf_cluster, systemctl):
    program, state = systemctl.with_name("systemctl"), systemctl.with_name("state")
    program.write_text(f"{program.read_text()}[ $1 != is-active ] || {{ cat {state}; exit 3; }}\n")
    cluster = serf_cluster(1)
    cluster.load("owner", things={"backup": {"unit": "backup.service", "settle": "0s"}})
    agent = agent_in(cluster)
    failed = ("owner backup is held, but its unit backup.service has failed", False)
    for text, expected in (("inactive", []), ("failed", [failed]), ("activating", [])):
        state.write_text(f"{text}\n")
        cluster.run(11)
        assert [(it.cause, it.is_outage) for it in agent.problems()] == expected
    assert systemctl.read_text().count(" start ") == 1


def test_the_state_is_shown_by_a_query_http_and_a_gauge(serf_cluster):
    cluster = serf_cluster(2)
    cluster.load("http", tokens=TOKENS)
    things = {name: {"gained": ["true"], "prefer": [name]} for name in ("n1", "n2")}
    cluster.load("owner", on=cluster.names, things=things)
    cluster.run(11)
    assert cluster.query("_owner", source="n2") == {"n1": b"n1=held", "n2": b"n2=held"}
    assert get(cluster, "/v1/owner") == {
        "n1": {"owner": "n1", "state": "held", "error": ""},
        "n2": {"owner": "n2", "state": "released", "error": ""},
    }
    gauges = cluster.metrics.gauges
    assert (gauges["plugins.owner.held.n1"], gauges["plugins.owner.held.n2"]) == (1, 0)


def test_a_reload_leaves_alone_what_has_not_changed(serf_cluster, tmp_path):
    log = tmp_path / "log"

    def thing(name, **settings):
        return {"gained": f"echo +{name} >> {log}", "lost": f"echo -{name} >> {log}", **settings}

    cluster = serf_cluster(1)
    cluster.load("owner", things={"a": thing("a"), "b": thing("b"), "c": thing("c")})
    cluster.settle()
    assert sorted(log.read_text().split()) == ["+a", "+b", "+c"]
    log.write_text("")
    cluster.reload(things={"a": thing("a"), "b": thing("b", settle="1s"), "d": thing("d")})
    cluster.run(1)
    cluster.settle()
    assert sorted(log.read_text().split()) == ["+b", "+d", "-b", "-c"]
    cluster.unload()
    assert sorted(log.read_text().split()[4:]) == ["-a", "-b", "-d"]


def test_a_command_that_fails_is_logged_and_repeated_until_it_succeeds(serf_cluster, tmp_path):
    cluster = serf_cluster(1)
    flag = tmp_path / "repaired"
    command = f"test -e {flag} || {{ yes 'no disk' | head -c 10000000; exit 3; }}"
    with cluster.errors_allowed():
        cluster.load("owner", things={"backup": {"gained": command}})
        cluster.settle()
        assert "exit status 3; next attempt in 1 s" in cluster.log
        assert "'backup': no disk" in cluster.log
        assert len(cluster.log) < 2048
        assert cluster.stats().last_error.endswith("exit status 3")
        assert cluster.query("_owner") == {"n1": b"backup=taking"}
        cluster.run(1.1)
        cluster.settle()
        assert "exit status 3; next attempt in 2 s" in cluster.log
        flag.touch()
        cluster.run(2.1)
        cluster.settle()
    assert cluster.query("_owner") == {"n1": b"backup=held"}


@pytest.mark.parametrize(
    ("command", "why"),
    [
        (["sleep", "600"], "sleep ...: not finished after 0.1 s"),
        (["/nowhere"], "/nowhere: No such file or directory"),
    ],
)
def test_a_command_that_hangs_or_does_not_exist_is_logged(serf_cluster, command, why):
    cluster = serf_cluster(1)
    with cluster.errors_allowed():
        cluster.load("owner", things={"backup": {"gained": command, "timeout": "100ms"}})
        cluster.settle()
    assert f"backup: cannot be taken: {why}; next attempt in 1 s" in cluster.log


@pytest.mark.parametrize("key", ["gained", "rank"])
@pytest.mark.parametrize(
    ("command", "shown"),
    [
        (["false", "--token", "hunter2"], "false ..."),
        ("/bin/false --token hunter2", "/bin/false ..."),
        ("TOKEN=hunter2 false", "its shell command"),
        ("false;TOKEN=hunter2 false", "its shell command"),
    ],
)
def test_a_command_that_fails_is_named_without_its_arguments(serf_cluster, key, command, shown):
    cluster = serf_cluster(2)
    with cluster.errors_allowed():
        cluster.load("owner", on=["n1", "n2"], things={"backup": {"gained": "true", key: command}})
        cluster.run(15)
    assert f"{shown}: exit status 1" in cluster.log
    assert "hunter2" not in cluster.log


@pytest.mark.parametrize(
    ("things", "error"),
    [
        ({}, "things has 0 tables"),
        ({"a b": {"unit": "a.timer"}}, "the name is 'a b', expected up to 64 letters"),
        ({"a": {}}, "unit, gained or lost is missing"),
        ({"a": {"unit": "--now"}}, "unit is '--now', expected a name like 'backup.timer'"),
        ({"a": {"unit": "a.timer", "quorum": "most"}}, "quorum is 'most'"),
        ({"a": {"unit": "a.timer", "timeout": "0s"}}, "timeout must be longer than 0"),
        ({"a": {"unit": "a.timer", "lease": "0s"}}, "lease is 0 s, expected 0.5 to 3600"),
        ({"a": {"unit": "a.timer", "settel": "0s"}}, "settel"),
        ({"a": {"unit": "a.timer", "tags": {"role": "("}}}, "tags: the pattern of 'role'"),
    ],
)
def test_invalid_settings_are_refused(serf_cluster, things, error):
    with pytest.raises(ConfigError, match=error):
        serf_cluster(1).load("owner", things=things)


# Handovers and leases


class Service:
    """Needs 2 s to start, and `stop_time` to stop."""

    Settings = OwnedSettings

    def __init__(self, agent, settings):
        self.agent, self.owners = agent, settings.owners(agent)
        lease = self.owners.lease(
            "x", lambda: self.holder.want(is_wanted=lease.is_held), start_max=2
        )
        self.holder = Holder(agent, "x", take=self.take, release=self.release, lease=lease)

    async def take(self):
        self.story.append(f"+{self.agent.name}")
        await self.agent.sleep(2)

    async def release(self):
        if self.story.count(f"+{self.agent.name}") > self.story.count(f"-{self.agent.name}"):
            await self.agent.sleep(self.stop_time)
            self.story.append(f"-{self.agent.name}")

    @hookimpl
    async def stop(self):
        await self.owners.release()
        await self.holder.settled()

    leaving = stop


class PlainService(Service):
    """Knows only `on_change` and `mine`."""

    def __init__(self, agent, settings):
        self.agent, self.owners, self.has = agent, settings.owners(agent), False
        self.owners.on_change(self.changed)

    async def changed(self):
        if self.has is not self.owners.mine("x"):
            self.has = not self.has
            await (self.take() if self.has else self.release())

    @hookimpl
    async def stop(self):
        await self.owners.release()

    leaving = stop


def services(cluster, kind, stop_time, **settings):
    """Let n1 to n3 be candidates; return who starts and stops."""
    plugin = type("Service", (kind,), {"story": [], "stop_time": stop_time})
    for name in cluster.names[3:]:
        cluster.update_tags(name, role="web")
    cluster.load(plugin, on=NODES[:3], prefer=NODES, tags={"role": ""}, **settings)
    cluster.run(15)
    return plugin.story


@pytest.mark.parametrize(("kind", "quorum"), [(Service, 0), (Service, 2), (PlainService, 2)])
def test_every_move_waits_for_a_slow_stop(serf_cluster, kind, quorum):
    cluster = serf_cluster(3)
    story = services(cluster, kind, 12, quorum=quorum)
    for move in (
        cluster.leave,
        cluster.restart,
        lambda name: cluster.update_tags(name, role="web"),
    ):
        move("n1")
        cluster.run(26)
    assert story == ["+n1", "-n1", "+n2", "-n2", "+n1", "-n1", "+n2"]


@pytest.mark.parametrize("kind", [Service, PlainService])
def test_an_owner_that_is_cut_off_among_many_stops_before_the_next_starts(serf_cluster, kind):
    cluster = serf_cluster(12)
    story = services(cluster, kind, 9, quorum=2, allowance="9s")
    with cluster.simulation.partition({"n1", "n4"}):
        cluster.run(14)
    assert story == ["+n1", "-n1", "+n2"]


def test_the_lease_follows_fail_after(serf_cluster):
    cluster = serf_cluster(5, fail_after="1s")
    story = services(cluster, Service, 0, quorum=2, allowance="0s")
    with cluster.simulation.partition({"n1"}):
        cluster.run(1.15)
    assert story == ["+n1", "-n1", "+n2"]


def test_without_a_quorum_the_smaller_side_gives_way_when_the_sides_meet(serf_cluster):
    cluster = serf_cluster(3)
    story = services(cluster, Service, 0, settle="1m")
    with cluster.partition("n1"):
        cluster.run(5)
    cluster.run(1)
    assert story == ["+n1", "+n2", "-n1"]


def test_a_majority_that_is_none_is_logged(serf_cluster):
    cluster = serf_cluster(4)
    cluster.load("owner", things={"a": {"gained": ["true"], "quorum": "majority of 3"}})
    cluster.run(20)
    assert cluster.log.count("2 is no majority of 4") == 1


def test_a_plugin_keeps_its_own_setting_called_lease(serf_cluster):
    class Settings(OwnedSettings, frozen=True, kw_only=True):
        lease: str = "/var/lib/dhcp"

    assert services(serf_cluster(3), type("Own", (Service,), {"Settings": Settings}), 0) == ["+n1"]


MAJORITY = {"quorum": "majority of 3", "prefer": NODES}


class Quick(Service):
    """Starts and stops at once, and notes when; `stop_error` is raised while it is set."""

    stop_error = ""

    def __init__(self, agent, settings):
        self.agent, self.owners = agent, settings.owners(agent)
        lease = self.owners.lease(
            "x", lambda: self.holder.want(is_wanted=lease.is_held), start_max=30
        )
        self.holder = Holder(agent, "x", take=self.take, release=self.release, lease=lease)
        self.has = False

    async def take(self):
        self.has = True
        self.story.append((f"+{self.agent.name}", self.agent.reactor.seconds()))

    async def release(self):
        if self.has and self.stop_error:
            raise HolderError(self.stop_error)
        if self.has:
            self.has = False
            self.story.append((f"-{self.agent.name}", self.agent.reactor.seconds()))


def quick(cluster, on=NODES[:3], **settings):
    """Let n1 hold; return the list to which starts and stops are added from now on."""
    plugin = type("Quick", (Quick,), {"story": []})
    cluster.load(plugin, on=on, **{**MAJORITY, **settings})
    cluster.run(15)
    assert cluster.plugin(on="n1").has
    plugin.story.clear()
    return plugin.story


def steps(story):
    return " ".join(step for step, _ in story)


def gaps(story):
    """Return the seconds from each stop to the next start."""
    return [start - stop for (_, stop), (_, start) in zip(story[::2], story[1::2], strict=True)]


def problems(cluster, name):
    found = cluster.plugin(on=name).agent.problems()
    return [it.cause for it in found if it.kind in ("owner", "quorum", "settings")]


@pytest.mark.parametrize("quorum", [0, "majority of 3"])
@pytest.mark.parametrize("how", ["stop", "leave"])
def test_a_planned_absence_of_the_holder_costs_a_round_trip_each_way(serf_cluster, how, quorum):
    cluster = serf_cluster(3)
    story = quick(cluster, quorum=quorum)
    getattr(cluster, how)("n1")
    cluster.restart("n1")
    cluster.run(8)
    assert steps(story) == "-n1 +n2"
    cluster.run(5)
    assert steps(story) == "-n1 +n2 -n2 +n1"
    assert max(gaps(story)) < 0.05


def test_voters_remember_across_a_restart_but_not_across_a_crash(serf_cluster):
    waits = {}
    for how in "stop", "crash":
        cluster = serf_cluster(3)
        story = quick(cluster)
        cluster.stop("n3")
        with cluster.simulation.partition({"n1"}):
            began = cluster.now
            cluster.restart("n3")
            if how == "crash":
                cluster.fail("n3")
                cluster.restart("n3")
            cluster.run(45)
        assert steps(story) == "-n1 +n2"
        waits[how] = story[1][1] - began
    assert waits["stop"] < 9 < 37 < waits["crash"]


def test_votes_are_not_believed_if_another_release_may_have_voted_since(serf_cluster, tmp_path):
    cluster = serf_cluster(3)
    story = quick(cluster)
    folder = cluster.plugin(on="n3").agent.state_dir.parent
    cluster.stop("n3")
    assert (folder / "votes.json").exists()
    (folder / "history.sqlite").touch()
    with cluster.simulation.partition({"n1"}):
        cluster.restart("n3")
        assert not (folder / "votes.json").exists()
        cluster.run(30)
    assert steps(story) == "-n1"


def test_nothing_that_happens_to_standbys_disturbs_the_holder(serf_cluster):
    cluster = serf_cluster(3)
    story = quick(cluster, tags={"health": "(|passing)"})
    cluster.update_tags("n2", health="maint")
    for fault in cluster.stop, cluster.leave, cluster.fail:
        fault("n3")
        cluster.run(10)
        cluster.restart("n3")
    cluster.fail("n2")
    cluster.run(20)
    assert story == []


def test_a_majority_takes_over_from_a_holder_that_only_other_members_reach(serf_cluster):
    cluster = serf_cluster(4)
    cluster.update_tags("n4", role="web")
    story = quick(cluster, tags={"role": ""})
    with cluster.simulation.cut({"n1"}, NODES[1:3]), cluster.simulation.cut(NODES[1:3], {"n1"}):
        began = cluster.now
        cluster.run(30)
        assert cluster.member("n1", seen_by="n2").status is Status.ALIVE
        assert steps(story) == "-n1 +n2"
        assert story[1][1] - began < 9
        assert problems(cluster, "n1") == [
            "quick x has no holder: its quorum is 2, and of its voters only n1 answers"
        ]


def test_a_candidate_whose_own_vote_is_stale_too_says_that_no_voter_answers(serf_cluster):
    cluster = serf_cluster(3)
    quick(cluster)
    cluster.fail("n2")
    cluster.fail("n3")
    cluster.run(30)
    with mock.patch.object(Knowledge, "is_fresh", return_value=False):
        cluster.run(5)
        assert problems(cluster, "n1") == [
            "quick x has no holder: its quorum is 2, and of its voters none answers"
        ]


@pytest.mark.parametrize("seconds", [60, 61.4])
def test_a_voter_that_returns_from_a_partition_does_not_deny_the_holder(serf_cluster, seconds):
    """The length of the partition decides whether gossip or a vote is the first to get through."""
    cluster = serf_cluster(3)
    story = quick(cluster)
    with cluster.simulation.partition({"n3"}):
        cluster.run(seconds)
        assert "has no holder" in problems(cluster, "n3")[0]
    while cluster.member("n1", seen_by="n3").status is not Status.ALIVE:
        cluster.run(0.01)
    for _ in range(20):
        cluster.run(0.1)
        assert (problems(cluster, "n3"), story) == ([], [])


def test_a_member_with_the_tags_but_without_the_plugin_only_votes(serf_cluster):
    cluster = serf_cluster(3)
    story = quick(cluster, on=["n1", "n2"], prefer=["n3", "n1"])
    cluster.fail("n1")
    cluster.run(9)
    assert steps(story) == "+n2"


@pytest.mark.parametrize("move", ["drain", "stop"])
def test_a_stop_that_fails_counts_as_running_until_the_timeout(serf_cluster, move):
    cluster = serf_cluster(3)
    story = quick(cluster, tags={"role": ""})
    cluster.plugin(on="n1").stop_error, began = "busy", cluster.now
    cluster.stop("n1") if move == "stop" else cluster.update_tags("n1", role="other")
    cluster.run(20)
    assert problems(cluster, "n2") == [
        "quick x has no holder: n1 may still be starting or stopping it"
    ]
    cluster.run(15)
    assert steps(story) == "+n2"
    assert 30 <= story[0][1] - began < 32
    assert problems(cluster, "n2") == []


def test_a_resource_without_candidates_and_differing_settings_are_problems(serf_cluster):
    cluster = serf_cluster(3)
    quick(cluster, tags={"health": ""})
    assert [problems(cluster, name) for name in cluster.names] == [[], [], []]
    cluster.reload(on="n3", **MAJORITY, tags={"health": ""}, sticky=True, lease="5s")
    cluster.run(16)
    assert problems(cluster, "n2") == ["quick x: n3 has other settings: sticky, lease"]
    for name in cluster.names:
        cluster.update_tags(name, health="maint")
    cluster.run(10)
    assert "quick x has no holder: no living member has its tags" in problems(cluster, "n1")


def test_a_sticky_resource_stays_unless_its_holder_is_unfit(serf_cluster):
    cluster = serf_cluster(3)
    story = quick(cluster, sticky=True)
    cluster.stop("n1")
    cluster.restart("n1")
    cluster.run(30)
    assert steps(story) == "-n1 +n2"
    cluster.plugin(on="n2").owners.set_fit("x", is_fit=False)
    cluster.run(2)
    assert steps(story) == "-n1 +n2 -n2 +n1"


def test_an_unfit_holder_lets_go_even_if_nobody_can_ask_it(serf_cluster):
    cluster = serf_cluster(3)
    story = quick(cluster, quorum=0)
    with cluster.simulation.partition(["n1"]):
        cluster.plugin(on="n1").owners.set_fit("x", is_fit=False)
        cluster.run(0.5)
        assert steps(story) == "-n1"


def test_a_reload_that_changes_a_resource_leaves_it_on_its_member(serf_cluster, held):
    cluster = serf_cluster(3)

    def things(name, **more):
        return {"db": {"gained": f"echo {name} >> {held}/log", **MAJORITY, **more}}

    for name in cluster.names:
        cluster.load("owner", on=name, things=things(name))
    cluster.run(15)
    cluster.reload(things=things("n1", lost=["true"]))
    cluster.run(15)
    assert (held / "log").read_text().split() == ["n1", "n1"]


# Partitions


def parted(serf_cluster, held, seed, **settings):
    """Part a cluster and heal it; yield the parts, smaller one first, then the whole."""
    cluster = serf_cluster(5, seed=seed)
    load(cluster, held, **settings)
    few = [name for number, name in enumerate(NODES) if seed >> number & 1] or ["n1"]
    few = few if len(few) < 5 else few[:2]
    few, many = sorted((few, [name for name in NODES if name not in few]), key=len)
    with cluster.partition(*few):
        cluster.run(11)
        cluster.settle()
        yield few, many
    cluster.run(11)
    cluster.settle()
    yield ([], NODES)


SEEDS = seeds(*range(1, 21))


@pytest.mark.parametrize("seed", SEEDS)
def test_without_a_quorum_each_part_of_two_or_more_has_an_owner(serf_cluster, held, seed):
    for parts in parted(serf_cluster, held, seed):
        for part, thing in product(parts, THINGS):
            # A member that is cut off alone keeps what it holds, and begins nothing.
            expected = (0, 1) if len(part) == 1 else (bool(part),)
            assert len(holders(held, thing, part)) in expected


@pytest.mark.parametrize("seed", SEEDS)
def test_with_a_quorum_only_the_larger_part_has_an_owner(serf_cluster, held, seed):
    for few, many in parted(serf_cluster, held, seed, quorum="majority of 5"):
        for thing in THINGS:
            assert holders(held, thing, few) == []
            assert len(holders(held, thing, many)) == 1


def test_a_clone_that_will_lose_its_name_never_trusts_its_view():
    cluster = Cluster(4, 1)
    cluster.config = Config(retry_join=["n1"])
    clone = cluster.start("clone", name="n3")
    cluster.join("clone", "n1")
    seen = set()
    while clone.is_running:
        seen.add(clone.node.trust)
        cluster.run(0.01)
        assert cluster.now < 60
    assert seen == {Trust.JOINING}


def test_a_holder_that_cannot_read_its_pid_file_starts_and_stops_the_resource(
    serf_cluster, tmp_path
):
    cluster, mark = serf_cluster(1, state_dir=str(tmp_path / "state")), tmp_path / "mark"
    things = {"db": {"gained": ["touch", str(mark)], "lost": ["rm", "-f", str(mark)]}}
    cluster.load("owner", things=things)
    cluster.run(2)
    (pid_file,) = tmp_path.glob("state/**/holder-*.pid")
    pid_file.unlink()
    pid_file.mkdir()  # not even root can read that
    cluster.stop("n1")
    assert not mark.exists()
    cluster.restart("n1")
    cluster.run(2)
    assert mark.exists()
