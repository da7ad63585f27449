"""Jobs that run by themselves, with `every` or `cron`, and jobs that only one member runs.

`schedule.py` has the timers. For a job with `once`, `once.py` holds the lease and decides which
occurrences run here, and `successes.py` ends its problem when another member has succeeded.

Words:

    voter        a member that grants a job's lease
    watermark    the date up to which all occurrences are dealt with; `mark` in names
    to announce  to tell the voters which occurrence the holder is about to run
    unfit        a member that asks to be passed over
"""
