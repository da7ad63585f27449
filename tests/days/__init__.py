"""Seeded, ordinary days on real daemons whose handlers fail, judged by the users' manual alone.

A *day* is what one seed determines: up to three hosts, three tables of plugins on each, and what an
operator does with them. The seed fixes the steps, but not their timing.

- A *step* is what the operator does besides sending events, such as a reload or a retry.
- An *order* is a retry or a skip with `-all`.
- A *quiet moment* comes when no handler has work left. The day is judged at two: before and after
  its *evening*, in which the operator repairs the failures with orders.
- An *act* is what an event's payload asks of its handlers, such as `fail` or `hang`.
- A *part* is one of a table's handlers. Only `my_pair` has two.
- A *run* is one call of one part for one event.
- A *place* is a table on a host.
- The *record* is what really happened, as the operator and the handlers have noted it.
- The *reports* are what serfd says has happened.

`plan.py` draws a day, and `operator.py` plays it on the daemons of `hosts.py`, which call the
`handlers/`. `judge.py` holds `record.py` and `reports.py` against `rules.py`, and
`failure_judge.py` the warnings in `views.py` against `failures.py`. `day.py` runs all that in
namespaces of its own, and `__main__.py` is the command line.
"""
