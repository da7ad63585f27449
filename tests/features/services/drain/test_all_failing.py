"""With `serve_when_all_fail`, all readers serve a service whose checks all fail."""

import pytest

from tests.features.services.drain.conftest import Operator
from tests.plugins.catalog_outputs import Outputs

pytestmark = pytest.mark.slow


@pytest.fixture
def failing(site, tmp_path):
    """n2 to n4 have `web` with their number as the port; n2 and n5 have `db`. n1 reads."""

    def make(**settings):
        web = site(size=5, webs=0, **settings)
        web.cluster.load(Operator, on=web.cluster.names)
        for port in (2, 3, 4):
            web.register(f"n{port}", port=port, check={"ttl": "1h", "status": "passing"})
        web.register("n2", "db", port=12)
        web.register("n5", "db", port=15)
        return web, Outputs(web.cluster, tmp_path)

    return make


def fail_all(web):
    web.cluster.update_tags("n2", health="critical")
    for name in ("n3", "n4"):
        web.agent(name).registry.report("web", "critical")
    web.cluster.run(1)


def test_without_the_setting_nothing_is_served(failing):
    web, _ = failing()
    fail_all(web)
    assert web.healthy("n1") == []


def test_all_readers_serve_the_living_outside_maintenance_until_one_passes(failing):
    web, outputs = failing(serve_when_all_fail=True)
    fail_all(web)
    assert (outputs.ports("web"), outputs.ports("db")) == ([2, 3, 4], [15])
    assert {each.health for each in outputs.agent.services("web")} == {"critical"}
    assert "all instances of web fail" in outputs.agent.problems()[0].cause
    web.drain("n3").result()
    assert outputs.ports("web") == [2, 4]
    web.agent("n3").registry.set_maintenance("web", enable=False)
    web.cluster.fail("n4")
    assert outputs.ports("web") == [2, 3]
    web.agent("n3").registry.report("web")
    assert outputs.ports("web") == [3]
    assert not [each for each in outputs.agent.problems() if each.kind == "check"]


@pytest.mark.parametrize("own_process", [False, True])
def test_a_file_is_never_empty_in_between_nor_while_its_node_is_cut_off(failing, own_process):
    web, _ = failing(serve_when_all_fail=True)
    listed = web.file("n5", wait="0s", own_process=own_process)
    fail_all(web)
    assert listed() == ["n2", "n3", "n4"]
    with web.cluster.partition("n5"):
        web.cluster.run(5)
        assert listed() == ["n2", "n3", "n4"]


def test_a_critical_member_does_not_return_to_its_role_for_another_service(failing, tmp_path):
    web, _ = failing(serve_when_all_fail=True)
    (template := tmp_path / "members.j2").write_text(
        "{% for it in members %}{{ it.name }} {% endfor %}"
    )
    for name in ("n2", "n5"):
        web.cluster.update_tags(name, role="cache")
    listed = web.file("n3", template=str(template), service="", tags={"role": "cache"})
    fail_all(web)
    web.cluster.run(1)
    assert listed() == ["n5"]
    web.cluster.update_tags("n5", health="critical")
    web.cluster.run(1)
    assert listed() == ["n2", "n5"]


def test_only_the_members_of_a_service_are_looked_at_when_it_fails_or_returns(failing):
    web, outputs = failing(serve_when_all_fail=True)
    agent, selected = outputs.agent, []
    watch = agent.watch(lambda each: selected.append(each.name) or True)
    index = watch.grouped(agent.catalog.names_of)
    selected.clear()
    fail_all(web)
    assert outputs.ports("web") == [2, 3, 4]
    web.agent("n3").registry.report("web")
    assert outputs.ports("web") == [3]
    assert set(selected) == {"n2", "n3", "n4"}
    assert watch.grouped(agent.catalog.names_of) is index
