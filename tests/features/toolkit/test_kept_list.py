"""What a generated file lists while no member is selected."""

import pytest

from tests.plugins.agents import Idle


class Balancer:
    """n1 lists the instances of `web` on n2, n3 and n4."""

    def __init__(self, cluster, folder):
        self.cluster, self.target = cluster, folder / "list"
        self.agents = {name: cluster.load(Idle, on=name).agent for name in cluster.names}
        for name in ("n2", "n3", "n4"):
            check = {"ttl": "1h", "status": "passing"}
            _ = self.agents[name].registry.register("web", {"port": 80, "check": check})
        template = folder / "list.j2"
        template.write_text("{% for each in services.web %}{{ each.member.name }} {% endfor %}")
        self.settings = {"template": template, "target": self.target, "service": "web"}
        cluster.load("template", **self.settings)
        assert self.listed() == ["n2", "n3", "n4"]

    def listed(self):
        self.cluster.run(3)
        return self.target.read_text().split()

    def withdraw(self, name, how):
        registry = self.agents[name].registry
        if how == "maint":
            _ = registry.set_maintenance("web", enable=True)
        else:
            registry.report("web", how)
        self.cluster.run(3)

    def problems(self):
        return [each.cause for each in self.agents["n1"].problems()]


@pytest.fixture
def balancer(serf_cluster, tmp_path):
    return Balancer(serf_cluster(5), tmp_path)


@pytest.mark.slow
def test_a_kept_list_is_a_problem_until_a_member_is_selected(balancer):
    balancer.withdraw("n2", "critical")
    balancer.withdraw("n3", "critical")
    assert balancer.problems() == []
    balancer.withdraw("n4", "maint")
    assert balancer.listed() == ["n4"]
    assert balancer.problems() == [
        f"{balancer.target} keeps an outdated list: no member is selected"
    ]
    balancer.withdraw("n2", "passing")
    assert (balancer.listed(), balancer.problems()) == (["n2"], [])


@pytest.mark.parametrize(
    ("n2", "n3", "end", "listed"),
    [
        ("critical", "critical", "fail", ["n2", "n3"]),
        ("critical", "maint", "leave", ["n2"]),
        ("maint", "maint", "fail", ["n4"]),
    ],
)
def test_a_dead_member_gives_way_to_living_ones_outside_maintenance(balancer, n2, n3, end, listed):
    balancer.withdraw("n2", n2)
    balancer.withdraw("n3", n3)
    getattr(balancer.cluster, end)("n4")
    assert balancer.listed() == listed


@pytest.mark.slow
def test_a_dead_list_is_a_problem_and_stays_only_until_maintenance_ends(balancer):
    balancer.withdraw("n2", "maint")
    balancer.withdraw("n2", "critical")
    balancer.withdraw("n3", "maint")
    balancer.cluster.fail("n4")
    assert balancer.listed() == ["n4"]
    assert f"{balancer.target} keeps an outdated list: no member is selected" in balancer.problems()
    _ = balancer.agents["n2"].registry.set_maintenance("web", enable=False)
    assert balancer.listed() == ["n2"]


@pytest.mark.slow
def test_a_kept_member_that_dies_later_is_dropped_but_the_last_one_stays(balancer):
    for name in ("n2", "n3", "n4"):
        balancer.withdraw(name, "critical")
    for dead, listed in (("n4", ["n2", "n3"]), ("n2", ["n3"]), ("n3", ["n3"])):
        balancer.cluster.fail(dead)
        assert balancer.listed() == listed


def test_a_list_from_before_a_restart_stays_until_a_member_dies(balancer):
    for name in ("n2", "n3", "n4"):
        balancer.withdraw(name, "critical")
    balancer.cluster.restart("n1")
    assert balancer.listed() == ["n4"]
    balancer.cluster.fail("n4")
    assert balancer.listed() == ["n2", "n3"]


def test_the_problem_of_a_failed_reload_has_its_output(balancer):
    with balancer.cluster.errors_allowed():
        reload = "seq 1000; echo 'port 80 is taken' >&2; exit 3"
        balancer.cluster.reload("template", **balancer.settings, reload=reload)
        balancer.withdraw("n2", "critical")
        (cause,) = [each for each in balancer.problems() if "printed" in each]
    assert "its reload failed: exit status 3; it printed: " in cause
    assert cause.endswith("999 | 1000 | port 80 is taken")
