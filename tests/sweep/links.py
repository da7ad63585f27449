"""Regions, and a link that becomes slow. Neither loses a packet, so neither is an outage."""

from contextlib import ExitStack

BACKBONE = (0.010, 0.030, 0.095)
"""Seconds from each region to the backbone, which makes round trips of 80, 210 and 250 ms."""
ROUND_TRIP = 2.0
"""Seconds that a round trip over the slow link takes, to the farthest region."""
SLOW_TIME = 60.0
"""Seconds for which that lasts."""
SLOWS_DOWN = "has a slow link"
"""In a history: the round trip begins to rise."""


def draw_regions(rng, names):
    """Return the machines of each region."""
    shuffled = rng.sample(names, len(names))
    return [sorted(shuffled[at :: len(BACKBONE)]) for at in range(len(BACKBONE))]


def draw_slow_link(rng, key):
    """Return the arguments of `slow_link`: a link that fills up at once, or gradually."""
    rise = rng.choice((0, 0, 10))
    return SLOW_TIME + rise, key, rise


def lay_out(cluster, regions):
    """Put the machines of a cluster into regions."""
    for keys, latency in zip(regions, BACKBONE, strict=False):
        cluster.network.second_site(keys, latency)


def slow_link(cluster, seconds, key, rise, regions=()):
    """Let the round trip to a machine rise to `ROUND_TRIP` within the first `rise` seconds."""

    def delay(share):
        link.close()
        link.enter_context(cluster.slow(key, share * lag))

    def end():
        link.close()
        cluster.record.note(key, "has a quick link again")

    farthest = sum(BACKBONE[-2:]) if regions else 0.0
    link, lag = ExitStack(), ROUND_TRIP / 2 - farthest
    cluster.record.note(key, SLOWS_DOWN)
    for second in range(rise + 1):
        cluster.after(second, delay, (second + 1) / (rise + 1))
    cluster.after(seconds, end)
