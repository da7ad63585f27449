"""The settings of the lease in the search, and the sizes of its faults."""

NAMES = ("n1", "n2", "n3")
KEY = b"key"
TICK = 0.25
TERM, ALLOWANCE, START_MAX = 1.0, 0.5, 3.0
PROGRESS = TERM + ALLOWANCE + 2.0
"""Seconds after the last fault by which somebody holds."""
RATES = {"n1": 0.99, "n2": 1.0, "n3": 1.0}
"""The speed of each clock. A request lasts 4.55 s at most, of which 0.05 s are the margin."""
DELAYS = (1, 7)
"""Ticks for which a packet may be late; the second is more than a request lasts."""
FAIL_AFTER = 5
"""Ticks after which membership lists a member that it cannot reach as failed."""
STALL = 8
DOWNTIME = 1
STAGE = 10**6
"""The numbers that voters see of ballots of one stage (`Node.stage`) lie in a range this wide."""
MOVE = 1.5
"""Seconds for which the target of a move tries to get the resource."""
