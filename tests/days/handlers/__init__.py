"""Hooks, scripts and a webhook's receiver, which do what an event's payload asks.

Each appends a line to the file `$DAY_RECORD` when a run begins, and another when it ends:

    TIME HOST TABLE PART NUMBER ACT
    TIME HOST TABLE PART NUMBER end

A run that is killed or crashes has no second line.
"""

TIMEOUT = 4
"""The seconds that a handler gets."""
LAG = 3
"""The seconds by which a busy daemon may be behind its handlers."""
