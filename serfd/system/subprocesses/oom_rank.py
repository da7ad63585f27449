"""Tells the kernel to kill a plugin's process before the daemon, but after any large program.

When memory runs out, the kernel kills the process with the highest rank. That is its share of the
memory in thousandths, plus its `oom_score_adj`: proc_pid_oom_score_adj(5).
"""

import os
from contextlib import suppress
from math import ceil

LEAD = 128 << 20
"""Bytes that a plugin's process counts for beside its own. A daemon usually needs fewer."""
LEAD_MAX = 100
"""Thousandths of the memory; the limit of `LEAD` on a small host."""
_ADJUSTMENT_MAX = 1000


def rank_ahead_of_parent() -> None:
    """Raise the adjustment that this process has inherited, such as a unit's `OOMScoreAdjust`."""
    memory = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
    with suppress(OSError), open("/proc/self/oom_score_adj", "r+b", buffering=0) as file:
        inherited = int(file.read())
        file.write(b"%d" % adjustment_after(inherited, memory=memory))


def adjustment_after(inherited: int, *, memory: int) -> int:
    """Return a plugin's `oom_score_adj` on a host with `memory` bytes."""
    lead = min(ceil(1000 * LEAD / memory), LEAD_MAX)
    return min(inherited + lead, _ADJUSTMENT_MAX)
