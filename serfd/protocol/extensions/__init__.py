"""What serfd carries in extra fields of pings, which Serf ignores. None of it does any I/O.

    memberlist   `FullMemberlist` builds the parts below, and passes each its pings
    heartbeats/  the setting `fail_after`
    leases/      votes on who holds a resource
    questions    a question to one member, and its answer
    examiner     the test pings of `serfctl doctor`

Every member runs all four, because it must answer the members that use them.
"""
