"""With `resync_members`, a state for which the hook always fails holds up no other state."""

import pytest

from serfd.hooks import hookimpl
from tests.plugin_host.resync.resync_lists import STRICT_STYLES, STYLES, Database


@pytest.fixture
def cluster(serf_cluster, tmp_path):
    cluster = serf_cluster(3, resync_members=True, state_dir=tmp_path)
    with cluster.errors_allowed():
        yield cluster


@pytest.fixture
def pools(cluster):
    pools = Database(STYLES["pools of addresses"], cluster)
    pools.load()
    return pools


def set_roles(cluster, *roles, of="n3"):
    for role in roles:
        cluster.update_tags(of, role=role)
        cluster.run(5)


def roles_in(pools):
    return sorted(role for role, _ in pools.rows if role)


def test_one_join_brings_a_member_back_whose_former_tags_are_refused(cluster, pools):
    set_roles(cluster, "web", "late typo")
    assert roles_in(pools) == []
    cluster.run(60)
    pools.calls.clear()
    set_roles(cluster, "web")
    cluster.run(100)
    assert roles_in(pools) == ["web"]
    assert [new.tags["role"] for old, new in pools.calls if old is None] == ["web"]


@pytest.mark.parametrize("outage", [0.5, 100])
def test_no_join_brings_news_to_a_plugin_that_remembers_the_tags(cluster, outage):
    pools = Database(STYLES["remembered pools"], cluster)
    pools.load()
    set_roles(cluster, "spare")
    pools.fault = "refuses updates"
    cluster.simulation.update_tags("n3", {"role": "web"})
    cluster.run(outage)
    assert cluster.stats().errors
    pools.fault = ""
    cluster.run(40)
    assert [role for name, role in pools.rows if name == "n3"] == ["web"]


def test_no_join_brings_back_a_state_that_a_failed_update_has_replaced(cluster):
    pools = Database(STYLES["remembered pools"], cluster)
    pools.load()
    set_roles(cluster, "spare")
    for pools.fault, role in ("loses its replies", "web"), ("refuses updates", "spare"):
        cluster.simulation.update_tags("n3", {"role": role})
        cluster.run(0.5)
    pools.fault = ""
    cluster.run(40)
    assert [role for name, role in pools.rows if name == "n3"] == ["spare"]


def test_the_repeat_of_a_failed_join_brings_no_news_either(cluster):
    pools = Database(STYLES["remembered pools"], cluster)
    pools.load()
    cluster.leave("n3")
    cluster.restart("n3", tags={"role": "typo"})
    cluster.run(70)
    cluster.simulation.update_tags("n3", {"role": "spare"})
    cluster.run(0.5)
    assert ("n3", "spare") in pools.rows
    pools.fault = "refuses updates"
    cluster.simulation.update_tags("n3", {"role": "web"})
    cluster.run(60)
    pools.fault = ""
    cluster.run(60)
    assert [role for name, role in pools.rows if name == "n3"] == ["web"]


@pytest.mark.parametrize(
    ("look_up", "own_process"),
    [
        (lambda listed, name: listed[name], False),
        (lambda listed, name: listed[name], True),
        (lambda listed, name: list(listed).index(name), False),
        (lambda listed, name: listed.get(name).upper(), False),
        (lambda listed, name: len(listed.get(name)), False),
        (lambda listed, name: next(each for each in listed if each == name), False),
    ],
)
def test_a_join_adds_a_member_that_the_update_cannot_look_up(cluster, look_up, own_process):
    listed = {}

    class Roles:
        @hookimpl
        def member_join(self, members):
            listed.update((each.name, each.tags["role"]) for each in members if "role" in each.tags)

        @hookimpl
        def member_update(self, members):
            for each in members:
                look_up(listed, each.name)
                listed[each.name] = each.tags["role"]

    cluster.load(Roles, own_process=own_process)
    set_roles(cluster, "web")
    cluster.run(60)
    assert listed == {"n3": "web"}
    assert not cluster.problems()


def test_a_first_role_reaches_a_hook_that_refuses_a_missing_one(cluster, pools):
    pools.unknown_roles = ("",)
    set_roles(cluster, "web")
    assert roles_in(pools) == ["web"]


@pytest.mark.parametrize("own_process", [False, True])
def test_a_first_role_reaches_a_list_whose_updates_only_rename(cluster, own_process):
    files = Database(STRICT_STYLES["renamed files"], cluster)
    files.load(own_process=own_process)
    set_roles(cluster, "web")
    cluster.run(60)
    assert list(files.rows) == [("n3", "web")]
    assert not cluster.problems()


def test_so_does_a_second_role_that_follows_before_the_fallback(cluster):
    files = Database(STRICT_STYLES["renamed files"], cluster)
    files.load()
    cluster.simulation.update_tags("n1", {"role": "web"})
    cluster.run(2)
    cluster.simulation.update_tags("n1", {"role": "cache"})
    cluster.run(120)
    assert list(files.rows) == [("n1", "cache")]
    assert not cluster.problems()


def test_no_join_brings_news_in_an_outage_whose_first_error_looks_like_a_refusal(cluster):
    pools = Database(STYLES["remembered pools"], cluster)
    pools.load()
    set_roles(cluster, "spare", of="n1")
    pools.unknown_roles = ("web",)
    cluster.simulation.update_tags("n1", {"role": "web"})
    cluster.simulation.run_until(lambda: cluster.stats().errors, limit=5)
    pools.unknown_roles, pools.fault = (), "refuses updates"
    cluster.run(60)
    pools.fault = ""
    cluster.run(60)
    assert [role for name, role in pools.rows if name == "n1"] == ["web"]


def test_a_fallback_does_not_interrupt_the_warning(cluster, pools):
    set_roles(cluster, "web", "late typo")
    cluster.simulation.update_tags("n3", {"role": "web"})
    for _ in range(100):
        cluster.run(0.2)
        assert cluster.problems()
    assert roles_in(pools) == ["web"]


def test_the_warning_about_updates_ends_when_their_member_has_gone(cluster):
    class Roles:
        @hookimpl
        def member_update(self, before):
            return before[0].tags["role"]

    cluster.load(Roles)
    set_roles(cluster, "web")
    assert "KeyError" in cluster.problems()[0].cause
    cluster.leave("n3")
    cluster.run(5)
    assert not cluster.problems()


@pytest.mark.parametrize("ends", [False, True])
def test_the_warning_names_the_former_tags_until_the_hook_accepts_them(cluster, pools, ends):
    set_roles(cluster, "typo", "web")
    if ends:
        cluster.leave("n3")
    cluster.run(100)
    [problem] = cluster.problems()
    assert "must accept 'n3' with its former tags {'role': 'typo'}, also twice" in problem.cause
    pools.unknown_roles = ()
    cluster.run(40)
    assert not cluster.problems()


def test_the_warning_blames_no_former_tags_while_the_present_ones_are_refused(cluster, pools):
    set_roles(cluster, "web", "typo")
    cluster.run(60)
    [problem] = cluster.problems()
    assert "former tags" not in problem.cause


@pytest.mark.parametrize("moves", [False, True])
@pytest.mark.parametrize("end", ["leave", "fail"])
def test_a_refused_end_holds_up_no_other_state_or_address(cluster, pools, end, moves):
    set_roles(cluster, "web")
    if moves:
        cluster.restart("n3", new_address=True, tags={"role": "typo"})
    set_roles(cluster, "typo")
    assert roles_in(pools) == ["web"]
    getattr(cluster, end)("n3")
    cluster.run(100)
    assert roles_in(pools) == []


@pytest.mark.slow
def test_a_member_that_has_been_refused_for_long_still_gets_its_turn(cluster, pools):
    set_roles(cluster, "typo", "web")
    cluster.run(1500)
    set_roles(cluster, "typo", "", of="n2")
    pools.fault = "refuses"
    set_roles(cluster, "db")
    pools.fault = ""
    cluster.run(400)
    assert roles_in(pools) == ["db"]


def test_a_refused_join_holds_up_no_update(cluster):
    updates, outages = [], [OSError("the database is down")]

    class Roles:
        @hookimpl
        def member_join(self, members):
            if any("role" in each.tags for each in members):
                raise ValueError("a new member must have no role")

        @hookimpl
        def member_update(self, members):
            if outages:
                raise outages.pop()
            updates.extend(each.tags["role"] for each in members)

    cluster.load(Roles)
    set_roles(cluster, "web")
    cluster.run(30)
    assert updates == ["web"]


def test_a_failed_update_runs_no_join_script_again(cluster, tmp_path):
    joins = tmp_path / "joins"
    handlers = [f"member-join=cut -f1 >> {joins}", "member-update=false"]
    cluster.load("script", handlers=handlers, resync_members=True)
    set_roles(cluster, "web")
    cluster.restart("n3", new_address=True)
    cluster.run(10)
    assert sorted(joins.read_text().split()) == ["n1", "n2", "n3"]


def test_the_joins_after_failed_updates_do_not_hide_that_the_plugin_is_failing(cluster):
    is_broken = True

    class Roles:
        @hookimpl
        def member_join(self, members):
            pass

        @hookimpl
        def member_update(self, members):
            if is_broken:
                raise KeyError("rol")

    cluster.load(Roles)
    set_roles(cluster, "web", "db", "cache")
    assert [each.severity for each in cluster.problems()] == ["error"]
    is_broken = False
    cluster.run(100)
    assert not cluster.problems()
