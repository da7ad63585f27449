"""Objects that hold secrets do not print them.

The log names a callback that has no `__name__`, such as a `partial`, by its repr. That includes
the reprs of its arguments, and of the object whose method it is.
"""

from dataclasses import fields, is_dataclass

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
from serfd.testing.plugin_node import PluginNode, PluginNodes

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
