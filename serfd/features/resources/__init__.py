"""Shows operators who holds each resource, and passes their moves and drains to the leases.

A *resource*, such as a virtual IP, runs on one member at a time: the *holder* of its *lease*. The
leases run in plugins (`serfd.ownership`), and send their `reports` to `Resources` in the daemon. If
a report says that a resource fails, `failures` lists a warning until a holder reports that it
works. `Removals` cleans up after a resource that is gone.
"""
