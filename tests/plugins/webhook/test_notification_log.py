"""What a reporter does with another member's entries that it cannot read."""

import zlib

import pytest

from plugins.webhook.problems.notification_log import NotificationLog


class Reporter:
    def __init__(self, agent):
        self.told = NotificationLog(agent, lambda: None, None)


@pytest.mark.parametrize(
    ("entries", "kept"),
    [
        (b"{", []),
        (b"[]", []),
        (b'{"bad": {"changed": "later"}, "good": {"changed": 1}}', ["good"]),
    ],
)
def test_unreadable_entries_are_left_out(serf_cluster, tmp_path, entries, kept):
    told = serf_cluster(1, state_dir=str(tmp_path)).load(Reporter).told
    assert list(told._unpacked("n2", zlib.compress(entries))) == kept
