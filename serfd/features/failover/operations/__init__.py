"""Shows operators who holds each resource, and passes their moves and drains to the leases.

The leases run in plugins, and send their `reports` to `Resources` in the
daemon. `Downtime` lists the outage of a resource that runs nowhere, and `ResourceFailures` a
warning about one that has failed here. `Removals` cleans up after a resource that is gone.

Words:

    session      the number by which the daemon knows one lease object of a plugin
    witness      a voter that never holds
    unfit        a candidate that takes only what nobody holds; its tag `unfit-NAME` says so
    follower     a resource that runs wherever another, its *leader*, does
    move         an operator's request that a chosen member take a resource
    claim        the report `DECIDING`, by which a node that is about to be drained tells the others
                 not to count on it
    subject      the text by which problems name a resource
"""
