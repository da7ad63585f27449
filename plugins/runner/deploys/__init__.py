"""Rolling deploys: jobs with `drain`, which each member runs in turn while it serves nothing.

A run enters at `rolling.py`, which makes a `Part` of it. `part.py` takes it through the steps of
`steps.py`: it waits (`turn.py`), drains (`withdrawals.py`), hands the run to `../programs.py`, and
returns the service. `reporter.py` writes each step to the deploy's record (`records.py`, stored by
`ledger.py`), and `announcer.py` sends it to the other members.

The other modules work on these records: `exchange.py` fetches those that this member lacks,
`loose_ends.py` ends those that nobody else will, `catch_up.py` acts on a missed deploy, and
`showing.py` shows them to people.
"""
