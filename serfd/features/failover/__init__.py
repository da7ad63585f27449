"""Decides which member holds a resource, and starts and stops the resource on that member.

The lease decides who holds; membership only says who votes and who goes first. "leases.md" in this
package means docs/spec/leases.md. Each row imports only from the rows below it:

    feature, rpc_commands         attach `operations/` to the agent
    in_step, one_caller           helpers for plugins, such as `keep_in_step`
    resources/                    when a configured resource should run
    holding/                      starting and stopping it
    election/                     who votes, and who goes first
    leases/                       the protocol on a clock and a network
    protocol/                     the decisions, without I/O
    operations/                   the daemon's side: lists holders, and passes on moves and drains

Words:

    resource    something that only one member should run: a unit, an address, a job. Some public
                names call it a *thing*. Its *key* is its name within its plugin.
    follower    a resource that runs wherever another one, its *leader*, does. They form a *group*.
    voter       a member that is asked who may run the resource. This node's is its *own voter*.
    candidate   a voter that may run it; the candidates have an *order*, best one first
    witness     a voter that is never a candidate
    unwell      a voter that would be a candidate but for its health
    unfit       a candidate that cannot serve the resource now, and so comes last. It says so with
                the tag `unfit-KEY`, or in its votes if the tag has no room.
    given up    a candidate whose starts kept failing
    settled     a member that has been in the cluster for `settle` seconds
    view        the voters and the order for one key, as this node sees them
    ballot      a message to the voters. It carries a *request* for the lease, which they keep for
                some seconds, or else is a *question*, which also ends any earlier request.
    vote        the answer. It names the *rivals*, whose requests came first, or else is a *grant*.
    round       the ballots whose votes count now. Every phase but HOLDING begins a new one.
    fresh       a vote on a ballot of the last half term
    to bid      to request a lease that seems free
    lease       the right to run the resource for one *term* after a ballot that a quorum granted.
                The term is the setting `lease`; `LeaseTerms` are all the settings of a lease.
    session     one lease object, from its plugin's start until that stops or replaces it
    holder      the member that has the lease. The class `Holder` exists on every member.
    standby     a member that waits while another one holds. Now and then it asks all voters, in a
                *survey*.
    owner       the holder, or the member that will probably be next. For a key without a lease,
                it is the member that membership alone *elects*.
    user        an object that tells a lease when the resource may be running, such as a `Holder`
    to let go   to cease holding. The member *gives the lease back* once the resource has stopped.
    allowance   the seconds that a holder has for its stop after its lease has expired
    move        an operator's wish that one candidate, the *chosen* one, shall hold
    drain       an operator's wish that a member shall hand over all that it holds
    heir        the lease that replaces the holder's in a reload
    watermark   a number up to which the holders of a job have done its work; `mark` in code

One failover, with the default times. n1 holds, n2 is next, the quorum is 2 of 3, and n1 is cut off:

1. On each member, `election/owners` has given `leases/lease` the view of `election/candidates`.
2. On n1, `leases/lease_driver` goes on sending ballots, but `protocol/grants` counts no quorum.
   4 s after the last granted ballot, `protocol/state` goes from HOLDING to STOPPING.
3. The lease tells `resources/owned_resource`, whose `is_wanted` becomes false. The plugin passes
   that on to `holding/holder`, which runs `lost`.
4. The voters on n2 and n3 (`protocol/extensions/leases/voter.py`) keep the last request of n1 for
   7.2 s: a term, a margin and the allowance. Then both members go from STANDBY to LOOKING.
5. `protocol/succession` lets n2 bid first. n2 and n3 grant its request, so n2 enters HOLDING.
6. On n2, `is_wanted` becomes true, and the `Holder` runs `gained`. Meanwhile
   `protocol/holder_state` makes the request long enough to cover that start.

Where to begin with a question:

    Why can two members not hold at once?        `protocol/grants`
    Why does this member not take the resource?  `protocol/state`, whose docstring lists the cases
    When does a holder let go?                   the same
    What does the next holder wait for?          the same
"""
