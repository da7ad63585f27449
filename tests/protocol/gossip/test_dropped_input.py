"""Dropped input."""

import pytest

from tests.one_node import OneNode


@pytest.mark.parametrize("data", [b"", b"\x63", b"\x07\xff", b"\x00\xc1", bytes(range(256)) * 8])
def test_garbage_is_dropped_counted_and_logged_with_its_source(
    data: bytes, caplog: pytest.LogCaptureFixture
) -> None:
    one = OneNode("n2")
    before = one.node.members()
    one.hear_bytes(data, source="n9")
    assert one.node.memberlist.symptoms.dropped == 1
    assert "10.0.0.9:7946" in caplog.text
    assert one.node.members() == before


def test_a_flood_of_garbage_does_not_flood_the_log(caplog: pytest.LogCaptureFixture) -> None:
    one = OneNode()
    for _ in range(1000):
        one.hear_bytes(b"\x63")
    assert one.node.memberlist.symptoms.dropped == 1000
    assert len(caplog.records) == 1
    one.now = 2.0
    one.hear_bytes(b"\x63")
    assert "999 more suppressed" in caplog.text
