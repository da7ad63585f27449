"""What is wrong in the whole cluster, as `serfctl status -all` shows it.

On each member, a `ProblemSlot` puts a problem into the `ProblemList`. `Overview` asks all members
for theirs, and adds the `Outages` that this node sees.
"""
