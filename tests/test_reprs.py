"""Objects that hold secrets do not print them, and neither does the name of a callback."""

from dataclasses import fields, is_dataclass
from functools import partial

import pytest

from plugins.runner.run import Run
from serfd.agent.asking import _Asking
from serfd.config.outside_reading import OutsideTable
from serfd.features.services.provisions import Provisions
from serfd.features.services.services_file import _Table
from serfd.features.toolkit.shared_reloads import SharedReloads
from serfd.plugin_host.api.plugin_topics import _Replies
from serfd.protocol.serf.query_values import HeardQuery
from serfd.rpc.records import RecordSender
from serfd.testing import HookFailed
from serfd.testing.plugin_node import PluginNode, PluginNodes
from tests.plugins.agents import agent_in

HOLDERS = {
    Run: "request",
    _Asking: "question",
    _Replies: "_copies_under_way",
    HeardQuery: "message",
    OutsideTable: "variables",
    Provisions: "definitions",
    _Table: "_values",
    SharedReloads: "_batches",
    RecordSender: "_unsent_records",
    PluginNode: "_tables",
    PluginNodes: "_config",
}
"""By class, a field with a payload, the environment, a check's headers, a command or settings."""


@pytest.mark.parametrize(("kind", "field"), HOLDERS.items())
def test_a_repr_does_not_show_a_secret(kind, field, monkeypatch):
    if is_dataclass(kind):
        monkeypatch.setattr(kind, "__post_init__", lambda _: None, raising=False)
        names = [it.name for it in fields(kind)]
    else:
        names = kind.__struct_fields__
    arguments = dict.fromkeys(names) | {field: "swordfish"}
    assert "swordfish" not in repr(kind(**arguments))


def test_the_log_names_a_failed_partial_without_its_arguments(serf_cluster):
    def log_in(password):
        raise OSError("refused")

    cluster = serf_cluster(1)
    agent_in(cluster).later(1, partial(log_in, "swordfish"))
    with pytest.raises(HookFailed, match="log_in") as failed:
        cluster.run(2)
    assert "swordfish" not in f"{failed.value}{cluster.log}"
