"""Runs the lease protocol on a plugin's clock and network, and shows its state to the operator.

`lease` is the way in:

    lease_driver    takes the protocol's steps, sets the timer, and sends the ballots
    lateness        slows repeated ballots down while CPU time is short
    departures      remembers when former voters left the cluster
    lease_status    collects errors and `circumstances` for the next two
    lease_problems  what `serfctl status` says
    lease_report    what `serfctl owner` says
"""
