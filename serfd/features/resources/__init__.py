"""Shows operators who holds each resource, and passes their moves and drains to the leases.

The leases run in plugins (`serfd.ownership`), and send their `reports` to `Resources` in the
daemon. If a report says that a resource fails, `failures` lists that until a holder reports that it
works. `Removals` cleans up after a resource that is gone.
"""
