"""A member as a group of targets; more cases are in tests/plugins/test_prometheus_sd.py."""

import pytest

from serfd.events import Member, Status
from serfd.hooks import is_port, prometheus_group
from tests.plugins.values import member


def test_a_member_has_a_target_and_labels():
    assert prometheus_group(member("n1", 7, {"m": "1,2"}), port=9, port_tag="m") == {
        "targets": ["10.0.0.7:1", "10.0.0.7:2"],
        "labels": {
            "__meta_serf_name": "n1",
            "__meta_serf_ip": "10.0.0.7",
            "__meta_serf_status": "alive",
            "__meta_serf_tag_m": "1,2",
        },
    }


def test_a_member_without_port_or_address_is_not_a_target():
    with pytest.raises(ValueError, match="it has no tag 'm'"):
        prometheus_group(member("n1"), port_tag="m")
    with pytest.raises(ValueError, match="invalid address"):
        prometheus_group(Member("n1", b"123", 1, {}, Status.ALIVE, bytes(6)), port=1)


@pytest.mark.parametrize(
    ("text", "expected"),
    [("1", True), ("65535", True), ("0", False), ("65536", False), ("", False)],
)
def test_a_port_is_a_number(text, expected):
    assert is_port(text) is expected
