"""The pytest plugin with the fixture `serf_cluster` (docs/guides/testing-plugins.md).

Wherever serfd is installed, pytest imports this module at every start, so only the fixture imports
the rest of serfd.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack
from typing import Any

import pytest

from serfd import testing  # pytest would resolve a lazy name here, as it looks for fixtures


@pytest.fixture
def serf_cluster(request: pytest.FixtureRequest) -> Iterator[Callable[..., testing.SerfCluster]]:
    """Make simulated clusters: `serf_cluster(5)` returns one with the nodes n1 to n5, all joined.

    The arguments are those of `serfd.testing.SerfCluster`. The plugins stop when the test ends,
    before `monkeypatch` undoes its changes.
    """
    # Fixtures end in reverse order. Plugins still act while the members stop, for example when a
    # lease moves, and must not reach the real provider then.
    request.getfixturevalue("monkeypatch")
    with ExitStack() as clusters:

        def start(size: int = 3, **options: Any) -> testing.SerfCluster:
            options.setdefault("folder", request.path.parent)
            return clusters.enter_context(testing.SerfCluster(size, **options))

        yield start
