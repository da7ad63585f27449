"""Lets a simulated cluster reap its members within minutes, as it does by default after a day."""

from serfd.config.durations import Seconds
from serfd.protocol.serf import serf_layer

DAY = 120


def short_days(monkeypatch, *, is_written=False):
    """Return the settings for a short day, which counts as the default unless it `is_written`."""
    if not is_written:
        monkeypatch.setattr(serf_layer, "DefaultSeconds", Seconds)
    return {"reconnect_timeout": f"{DAY}s", "tombstone_timeout": f"{DAY}s"}
