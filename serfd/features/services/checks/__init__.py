"""Runs health checks, and turns their results into a verdict.

serfd does not run a check with a `ttl`: a program sends its results, each as a `TtlReport`.

Words:

    plan         a check's validated settings, with the defaults filled in
    finding      one result of a check: a health, and a line of text
    verdict      a check's status. It is None before the first finding, and may change only after
                 several findings that agree.
"""
