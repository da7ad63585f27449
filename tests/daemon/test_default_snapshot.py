"""The daemon keeps its snapshot in `state_dir`, under the member's name."""

import pytest

from serfd.config.settings import Config
from serfd.daemon.default_snapshot import with_default_snapshot


@pytest.mark.parametrize(
    ("settings", "path"),
    [
        ({"state_dir": "/state", "node_name": "web1"}, "/state/web1.snapshot"),
        ({"state_dir": "/state", "node_name": "../a b"}, "/state/..%2Fa%20b.snapshot"),
        ({"node_name": "web1"}, ""),
        ({"state_dir": "/state", "snapshot_path": ""}, ""),
        ({"state_dir": "/state", "snapshot_path": "/own"}, "/own"),
    ],
)
def test_only_auto_gets_a_path(settings, path):
    assert with_default_snapshot(Config(**settings)).snapshot_path == path


def test_an_embedded_node_keeps_no_snapshot_unless_it_names_one():
    assert Config(state_dir="/state").snapshot_file == ""
