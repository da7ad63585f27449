"""Keeps a receiver in step with what is wrong in the cluster.

A problem passes through `rounds.py`, `alert_rules.py`, `changes.py`, `notifiers.py` and
`backlog.py`, in that order, and `../posting.py` sends it.
"""
