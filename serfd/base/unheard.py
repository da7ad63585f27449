"""The errors by which `event` tells a client that sets `FailIfUnheard` that nobody has heard it.

The reply to `event` has no body, and Serf ignores the field. Clients compare the whole text.
"""

CUT_OFF = "event kept: this member is cut off"
ALONE = "event kept: no other member is alive"
"""For the survivor of a pair, and a member that has yet to meet its cluster."""
