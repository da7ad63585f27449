"""Runs health checks, and turns their results into a verdict.

Words:

    plan         a check's validated settings, with the defaults filled in
    finding      one result of a check: a health, and a line of text
    report       a finding that a program sends for a check with a `ttl`, which serfd does not run
    verdict      a check's status. It is None before the first finding, and may change only after
                 several findings that agree.
"""
