"""Rolling deploys: jobs with `drain`, which each member runs in turn while it serves nothing.

A run enters at `rolling.py`, which makes a `HostRollout` of it. `host_rollout.py` takes it through
the steps of `steps.py`: it waits (`rollout_slot.py`), drains (`withdrawals.py`), hands the run to
`../programs.py`, and returns the service. `reporter.py` writes each step to the deploy's record
(`records.py`, stored by `deploy_store.py`), and `announcer.py` sends it to the other members. In a
record, a member's rollout is called its *part*.

The other modules work on these records: `exchange.py` fetches those that this member lacks,
`loose_ends.py` ends those that nobody else will, `catch_up.py` acts on a missed deploy, and
`showing.py` shows them to people.

A deploy has no coordinator. A rollback or catch-up enters the same steps from `catch_up.py`, in the
order that `peers.py` gives.
"""
