"""Whatever bytes arrive, every decoder returns a value or raises the error that its caller expects.

`make fuzz` runs the same `DECODERS` for longer, and lets the coverage choose the bytes.
"""

from collections.abc import Iterator

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.decoders import _CLUSTERS, DECODERS, _cluster, _idle_node, _responder

# Gossip.


# Clients.


@pytest.fixture(autouse=True, scope="module")
def _closed_clusters() -> Iterator[None]:
    """Close the clusters that all inputs share: an open one keeps the plugins' log at DEBUG."""
    with _CLUSTERS:
        yield
    for shared in (_idle_node, _cluster, _responder):
        shared.cache_clear()


# Files.


# The targets.


def _damaged(seed: bytes, place: int, cut: int, noise: bytes) -> bytes:
    return seed[:place] + noise + seed[place + cut :]


@pytest.fixture(autouse=True)
def _close_cluster() -> Iterator[None]:
    yield
    if _cluster.cache_info().currsize:
        _cluster().close()
        _cluster.cache_clear()


@pytest.mark.parametrize("name", DECODERS)
def test_any_bytes_are_decoded_or_refused(name: str) -> None:
    decoder = DECODERS[name]
    for seed in decoder.seeds:
        decoder.decode(seed)

    @given(
        st.binary(max_size=100)
        | st.builds(
            _damaged,
            st.sampled_from(decoder.seeds),
            st.integers(0, 200),
            st.integers(0, 20),
            st.binary(max_size=20),
        )
    )
    def check(data: bytes) -> None:
        decoder.decode(data)

    check()
