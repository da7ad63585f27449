"""Read which runs of scheduled jobs took place."""

import re


def runs_in(log):
    """Return the job and the id of each run. All members give the same id to the same turn."""
    return re.findall(r"Running job '(\S+)' \((\w+)\)", log)
