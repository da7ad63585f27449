"""Settings, restarts and the bridge, with simulated children."""

import gc
import json
from dataclasses import dataclass
from datetime import date
from pathlib import Path

import msgpack
import pytest
from twisted.internet.defer import Deferred

from serfd.hooks import ConfigError, Member, Seconds, Selection, Status, Struct, Trust, hookimpl
from serfd.plugin_host.child.codec import Codec
from serfd.system.http.messages import BadRequest


@pytest.fixture
def fragile(serf_cluster, tmp_path, request):
    """A cluster, its plugin's child, and what the plugin has seen; `poison` ends the child."""
    seen = []

    class Fragile:
        @hookimpl
        def start(self, agent):
            seen.append(("start", agent.uptime))
            agent.follow(lambda event: None)
            agent.watch(Selection())

        @hookimpl
        def user_event(self, event, agent):
            seen.append((event.name, agent.uptime))
            for _ in range(20):
                agent.follow(lambda event: None)()
            if event.name == "poison":
                daemon.plugins[0].child.process.end()
                raise SystemExit

    cluster = serf_cluster(2, state_dir=tmp_path)
    cluster.load(Fragile, durable=getattr(request, "param", "auto"))
    daemon = cluster._hosts["n1"].daemon
    return cluster, daemon, seen


@pytest.mark.parametrize("fragile", [True], indirect=True)
def test_a_durable_event_that_ends_three_processes_is_set_aside(fragile, tmp_path):
    cluster, daemon, seen = fragile
    subscriptions = len(daemon.agent._listeners), len(daemon.agent.watches.open)
    with cluster.errors_allowed():
        cluster.user_event("poison", b"x")
        assert cluster.stats().state == "failing"
        cluster.user_event("next")
        cluster.run(10)
    names, times = zip(*seen, strict=True)
    assert names == ("start", "poison") * 3 + ("start", "next")
    assert [round(times[n + 1] - times[n]) for n in (1, 3, 5)] == [1, 2, 4]
    found = cluster.stats()
    assert (found.state, found.restarts, found.set_aside, found.lost) == ("running", 3, 1, 1)
    kept = json.loads((tmp_path / "fragile/set-aside.jsonl").read_text())["event"]
    assert (kept["name"], kept["payload"]) == ("poison", "eA==")
    assert (len(daemon.agent._listeners), len(daemon.agent.watches.open)) == subscriptions


def test_crashes_are_counted_and_logged_although_resync_members_repeats_the_event(serf_cluster):
    joins = []

    class Fragile:
        @hookimpl
        def member_join(self, members):
            if members[0].name == "new":
                joins.append(members[0].name)
                if len(joins) <= 3:
                    cluster._hosts["n1"].daemon.plugins[0].child.process.end()
                    raise SystemExit

    cluster = serf_cluster(1, resync_members=True)
    cluster.load(Fragile, own_process=True)
    with cluster.errors_allowed():
        cluster.join("new")
        cluster.run(60)
    found = cluster.stats()
    assert (found.state, found.restarts, found.set_aside, found.lost) == ("running", 3, 1, 0)
    assert "its process has ended 3 times during member_join('new')" in cluster.log


@pytest.mark.parametrize("place", [0, 1, 4, 11])
@pytest.mark.parametrize(
    ("fragile", "tries"), [("auto", 1), (False, 1), (True, 3)], indirect=["fragile"]
)
def test_a_crash_amid_a_backlog_affects_only_its_own_event(fragile, place, tries):
    cluster, _, seen = fragile
    before, after = [f"a{n}" for n in range(place)], [f"b{n}" for n in range(6)]
    with cluster.errors_allowed():
        with cluster.hold():
            for name in (*before, "poison", *after):
                cluster.user_event(name)
        cluster.run(10)
    assert [name for name, _ in seen if name != "start"] == [*before, *["poison"] * tries, *after]


def test_neither_end_keeps_what_the_other_has_dropped(fragile):
    cluster, daemon, _ = fragile
    process = daemon.plugins[0].child.process
    cluster.user_event("plain", times=10)
    assert max(len(process.bridge._lent), len(process.server.bridge._lent)) < 50


class Plain:
    def __init__(self, agent):
        self.trusts = []
        self.alive = agent.watch(Selection(statuses=["alive"]))
        agent.on_trust_change(self.trusts.append)


def test_a_child_keeps_its_last_trusted_list_while_it_is_cut_off(serf_cluster):
    cluster = serf_cluster(4, own_process=True)
    plugin = cluster.load(Plain)
    cluster.leave("n4")
    with cluster.partition("n1"):
        assert (len(plugin.alive.members), plugin.trusts[-1]) == (3, Trust.ISOLATED)
    cluster.run(30)
    assert plugin.trusts[-1] is Trust.TRUSTED


@pytest.mark.parametrize("default", [False, True])
@pytest.mark.parametrize("given", [False, True])
def test_the_table_overrides_the_default_unless_the_key_is_the_plugins(
    serf_cluster, default, given
):
    class Own:
        class Settings(Struct):
            own_process: bool
            memory_limit: int

        def __init__(self, agent, settings):
            self.settings = settings

    cluster = serf_cluster(1, own_process=default)
    assert cluster.load(Own, own_process=given, memory_limit=3).settings == Own.Settings(given, 3)
    assert cluster.stats("own").own_process is default
    cluster.load(Plain, own_process=given)
    assert cluster.stats("plain").own_process is given
    cluster.reload("plain", own_process=not given)
    assert cluster.stats("plain").own_process is not given


@pytest.mark.parametrize(
    ("table", "said"),
    [
        ({"own_process": "yes"}, "expected true or false"),
        ({"own_proces": True}, "did you mean 'own_process'"),
        ({"own_process": False, "memory_limit": "1GB"}, "needs own_process"),
        ({"own_process": True, "memory_limit": 200}, "like '200MB'"),
    ],
)
def test_invalid_keys_are_refused(serf_cluster, table, said):
    with pytest.raises(ConfigError, match=said):
        serf_cluster(1).load(Plain, **table)


def test_values_keep_their_types():
    codec = Codec(id, str)
    member = Member("\udcff", b"\0", 1, {"a": "b"}, Status.LEFT, b"")
    values = [member, {(1, 2): {3}}, Seconds(1.5), Path("a"), date(2020, 1, 2), KeyError("k"), ()]
    values += [BadRequest(400, "why")]
    copies = codec.unpack(codec.pack(values))
    assert [(type(each), repr(each)) for each in copies] == [(type(it), repr(it)) for it in values]


def test_an_object_with_an_identity_is_lent_and_not_copied():
    class Tally(Struct, eq=False):
        __module__ = "serfd.example"

    @dataclass(eq=False)
    class Ledger:
        __module__ = "serfd.example"

    lent = {id(each): each for each in (Tally(), Ledger())}
    codec = Codec(id, lent.get)
    assert codec.unpack(codec.pack([*lent.values()])) == [*lent.values()]


@pytest.mark.parametrize("name", [b"os:getpid", b"builtins:print", b"serfd.base.metrics:Metrics"])
def test_a_message_can_name_only_a_type_of_values(name):
    with pytest.raises(TypeError, match="not a type of values"):
        Codec(id, str).unpack(msgpack.packb([msgpack.ExtType(0, name)]))


def test_a_dropped_coroutine_can_use_the_daemons_objects_in_its_cleanup(serf_cluster):
    seen = []

    async def wait_for_ever(resources):
        never = Deferred()
        try:
            await never
        finally:
            seen.append(resources.is_drained)

    class Forgetful:
        @hookimpl
        def user_event(self, agent):
            Deferred.fromCoroutine(wait_for_ever(agent.resources))

    cluster = serf_cluster(1)
    cluster.load(Forgetful)
    cluster.user_event("wait")
    gc.collect()  # finalizes the proxy before the coroutine
    assert seen == [False]
