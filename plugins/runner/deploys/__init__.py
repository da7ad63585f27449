"""Rolling deploys: jobs with `drain`, which each member runs in turn while it serves nothing.

A run enters at `rolling.py`, which makes a `HostRollout` of it. `host_rollout.py` takes it through
the steps of `steps.py`: it waits (`rollout_slot.py`), drains (`withdrawals.py`), hands the run to
`../programs.py`, and returns the service. `reporter.py` writes each step to the deploy's record
(`records.py`, stored by `deploy_store.py`), and `announcer.py` sends it to the other members.

The other modules work on these records: `exchange.py` fetches those that this member lacks,
`unfinished_deploys.py` ends those that nobody else will, `catch_up.py` acts on a missed deploy, and
`listing.py` shows them to people.

A deploy has no coordinator. A rollback or catch-up enters the same steps from `catch_up.py`, in the
order that `peers.py` gives.

Words:

    roster       the sorted names of the members that take part in a deploy
    rollout      one member's way through the steps of a deploy; a record calls it its *part*
    record       all that is known of one deploy, with an *entry* for each part and each catch-up
    to serve     to have a healthy instance of the service
    withdrawal   a stored order for maintenance, which keeps the service out of use on this member
    hold         a withdrawal that a member makes at its start, in case it has missed a deploy
    reader       whatever routes to instances. To *drain* is to wait until all have dropped them.
    status poll  a direct question to a member about how far it is in a deploy
    wanted       the newest successful deploy that installs a version for this member
    catch-up     a rollout that a member does alone, with `converge`, to get the wanted deploy
    repair       a rollout of a member that serves nothing and needs the job; it goes first
    place        the right to stop serving for a catch-up. To *claim* one is to tell the others that
                 this member is about to begin, while asking them.
    ticket       a member's rank in the queue for repairs
"""
