"""Jobs that run by themselves, with `every` or `cron`, and jobs that only one member runs.

`schedule.py` has the timers. For a job with `once`, `once.py` holds the lease and decides which
occurrences run here, and `successes.py` ends its problem when another member has succeeded.
"""
