"""The purposes of a stream."""

from serfd.protocol.gossip.exchange import PushPull


def test_a_join_that_has_only_tried_the_primary_key_has_no_other_key() -> None:
    assert PushPull(None).other_key is None
    assert PushPull(None, (b"primary",)).other_key is None
    assert PushPull(None, (b"primary", b"second", b"third")).other_key == b"third"
