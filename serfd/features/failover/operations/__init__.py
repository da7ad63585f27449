"""Shows operators who holds each resource, and passes their moves and drains to the leases.

The leases run in plugins, and send their `reports` to `Resources` in the
daemon. `Downtime` lists the outage of a resource that runs nowhere, and `ResourceFailures` a
warning about one that has failed here. `Removals` cleans up after a resource that is gone.

Words, besides those of `serfd.features.failover`:

    session      the number by which the daemon knows one lease object of a plugin
    claim        the report `DECIDING`, by which a node that is about to be drained tells the others
                 not to count on it
    subject      the text by which problems name a resource
"""
