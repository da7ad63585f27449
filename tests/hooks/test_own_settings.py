"""A plugin keeps its own setting when serfd gains one of the same name."""

from typing import Any

import msgspec
import pytest

from serfd.hooks import FileSettings, GeneratedFile, Struct, hookimpl

SHARED = {
    "target", "tags", "statuses", "wait", "wait_max", "check", "check_timeout", "reload",
    "reload_timeout", "allow_empty", "mode",
}  # fmt: skip
"""The keys of `FileSettings` that stay serfd's even if a subclass declares them."""


def plugin_with(*field, base=Struct):
    class Own:
        Settings = msgspec.defstruct("Settings", [field], bases=(base,), kw_only=True)

        def __init__(self, agent, settings):
            self.agent, self.settings = agent, settings

        @hookimpl
        def start(self):
            if base is FileSettings:
                GeneratedFile(self.agent, self.settings, self.names).start()

        def names(self, members, me, old):
            return " ".join(member.name for member in members).encode()

    return Own


@pytest.mark.parametrize("key", ["on", "own_process"])
@pytest.mark.parametrize("value", [True, "deploy", "n2", ["failed"], []], ids=repr)
def test_a_plugin_keeps_a_setting_with_a_name_that_serfd_uses(serf_cluster, key, value):
    cluster = serf_cluster(2)
    plugin = cluster.load(plugin_with(key, Any), **{key: value})
    assert (plugin.agent.name, getattr(plugin.settings, key)) == ("n1", value)
    assert getattr(cluster.reload(**{key: "other"}).settings, key) == "other"


def test_on_still_names_nodes_if_the_plugins_setting_is_optional(serf_cluster):
    cluster, kind = serf_cluster(2), plugin_with("on", str, "deploy")
    plugin = cluster.load(kind, on="n2")
    assert (plugin.agent.name, plugin.settings.on) == ("n2", "deploy")
    assert cluster.load(kind, on="backup").settings.on == "backup"


@pytest.mark.slow
@pytest.mark.parametrize("value", [["n2"], "n2", 7, None], ids=repr)
def test_a_subclass_keeps_every_name_that_file_settings_gained(serf_cluster, tmp_path, value):
    gained = set(FileSettings.__struct_fields__) - SHARED
    assert "exclude" in gained
    cluster = serf_cluster(2)
    for key in sorted(gained):
        kind = plugin_with(
            key, Any, msgspec.field(default_factory=lambda: value), base=FileSettings
        )
        plugin = cluster.load(kind, key, target=tmp_path / key)
        cluster.run(1)
        assert (getattr(plugin.settings, key), (tmp_path / key).read_text()) == (value, "n1 n2")
        cluster.unload(key)


def test_a_subclass_may_give_exclude_other_tags_as_its_default(serf_cluster, tmp_path):
    cluster = serf_cluster(2)
    cluster.update_tags("n2", role="db")
    kind = plugin_with("exclude", tuple[str, ...], ("role=db",), base=FileSettings)
    cluster.load(kind, target=tmp_path / "names")
    cluster.run(1)
    assert (tmp_path / "names").read_text() == "n1"
