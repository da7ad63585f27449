"""The tags that plugins give their node before any other node sees it."""

import pytest

from serfd.base.errors import ConfigError
from serfd.events import MemberEvent, Status
from serfd.hooks import Struct, hookimpl
from serfd.testing import HookFailed

pytestmark = pytest.mark.usefixtures("both_modes")


class Healthy:
    """Its node is critical until it has looked, which takes a while."""

    def __init__(self, agent):
        self._agent = agent

    @hookimpl
    def first_tags(self):
        return {"health": "critical"}

    @hookimpl
    async def start(self):
        await self._agent.sleep(5)
        await self._agent.update_tags({"health": "passing"})


def test_no_other_node_ever_sees_a_node_without_the_first_tags_of_its_plugins(serf_cluster):
    cluster = serf_cluster(5)
    cluster.load(Healthy)
    assert cluster.member("n1", seen_by="n5").tags == {"health": "passing"}
    cluster.leave("n1")
    cluster.forget("n1")
    seen = []

    def look(process):
        def happened(event):
            member = process.node.member("n1")
            if member is not None:
                seen.append(member.tags.get("health"))
            if isinstance(event, MemberEvent):
                seen.extend(each.tags.get("health") for each in event.members if each == member)

        process.listeners.append(happened)

    for process in cluster.simulation.running:
        look(process)
    cluster.restart("n1")
    assert set(seen) == {"critical", "passing"}
    assert cluster.member("n1", seen_by="n2").tags == {"health": "passing"}


def test_a_plugin_that_is_added_has_its_tags_before_its_start_and_keeps_them_when_it_is_replaced(
    serf_cluster,
):
    cluster = serf_cluster(3)

    class Marked:
        def __init__(self, agent):
            self.agent = agent

        @hookimpl
        def first_tags(self, agent):
            return {"mark": "first"} if agent is self.agent else None

        @hookimpl
        def start(self):
            self.at_start = dict(self.agent.tags)

    assert cluster.load(Marked, "marked").at_start == {"mark": "first"}
    assert cluster.member("n1", seen_by="n3").tags == {"mark": "first"}
    cluster.update_tags("n1", mark="later")
    with cluster.errors_allowed():
        cluster.unload("marked")
    cluster.load(Marked, "marked")
    assert cluster.member("n1", seen_by="n3").tags == {"mark": "first"}
    cluster.update_tags("n1", mark="later")
    assert cluster.reload("marked", hook_timeout="5s").at_start == {"mark": "later"}


@pytest.mark.parametrize(
    ("body", "text"),
    [
        ("return {'health': 'x' * 600}", "plugin 'a': first_tags: Encoded length of tags exceeds"),
        ("return {'health': 1}", "plugin 'a': first_tags returned 'health': 1, expected strings"),
        ("return 'health'", "plugin 'a': first_tags returned a str, expected a mapping"),
        ("raise LookupError('no')", "plugin 'a': first_tags failed: .*a.py:5: LookupError: no"),
    ],
)
def test_a_fault_in_first_tags_ends_a_start_and_names_the_plugin(
    serf_cluster, tmp_path, body, text
):
    (tmp_path / "a.py").write_text(
        f"from serfd.hooks import hookimpl\n\n@hookimpl\ndef first_tags():\n    {body}\n"
    )
    with pytest.raises(ConfigError, match=text):
        serf_cluster(1, plugin_dirs=[str(tmp_path)], plugins={"a": {}})
    cluster = serf_cluster(2)
    with pytest.raises(HookFailed, match=text):
        cluster.load(tmp_path / "a.py")
    assert cluster.stats().state == "running"
    assert cluster.member("n1").status is Status.ALIVE


class Mesh:
    """Announces its settings."""

    class Settings(Struct):
        tags: dict[str, str]

    def __init__(self, agent, settings):
        pass

    @hookimpl
    def first_tags(self, settings):
        return settings.tags


class ReloadingMesh(Mesh):
    @hookimpl
    def reload(self):
        pass


@pytest.mark.parametrize("plugin", [Mesh, ReloadingMesh])
def test_a_reload_applies_what_has_changed_in_the_first_tags(serf_cluster, plugin):
    cluster = serf_cluster(2)
    first = {"overlay": "old", "state": "warming", "gone": "1", "taken": "1", "health": "passing"}
    cluster.load(plugin, tags=first)
    cluster.update_tags("n1", state="ready", taken="by hand")
    cluster.reload(tags={"overlay": "new", "state": "warming", "added": "1", "health": "critical"})
    assert cluster.member("n1", seen_by="n2").tags == {
        "overlay": "new", "state": "ready", "taken": "by hand", "added": "1", "health": "passing",
    }  # fmt: skip


def test_first_tags_that_a_reload_cannot_set_are_an_error_and_change_nothing(serf_cluster):
    cluster = serf_cluster(2)
    cluster.load(Mesh, tags={"key": "short"})
    with pytest.raises(HookFailed, match="first_tags: Encoded length"):
        cluster.reload(tags={"other": "x" * 600})
    assert cluster.member("n1").tags == {"key": "short"}
