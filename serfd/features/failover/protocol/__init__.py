"""The decisions of a lease (docs/spec/leases.md), without a clock, a socket or a plugin.

    grants          whether a quorum has granted the lease, and until when: why only one holds
    succession      who bids, and when
    no_quorum       without a majority: whom to wait for, and who gives way
    watermark       how far a job has got
    ends            which requests are over, for voters that have missed it
    schedule        when a ballot is sent, and to whom

These parts read the votes in `knowledge`, and `state` puts their answers together into phases.
`session` is the way in: it adds the lease's users and the operator's `overrides`. `holder_state`
decides when the resource is started and stopped. `routine` skips most of a session's work while a
holder only renews its lease.

Words, besides those of `serfd.features.failover`:

    step      one turn of a session's work. As a time it is `LeaseTerms.step`, the pause between
              two ballots while a change is imminent.
    end       the member, session and number of a ballot that has ended a request
    leftover  a request that a voter still keeps from an earlier session of this member
    overdue   a rival that has been silent for longer than a running holder's request lasts
"""
