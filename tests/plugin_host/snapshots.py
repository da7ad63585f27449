"""Lets all nodes of the testing kit keep their snapshots across a restart."""

import pytest

from serfd.testing import SerfCluster


@pytest.fixture
def snapshots(monkeypatch):
    monkeypatch.setattr(SerfCluster, "_keeps_snapshot", lambda *_: True)
