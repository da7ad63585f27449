"""Votes on the leases that members request; every node does, whatever plugins it runs.

`voter` decides this node's votes, and `votes` carries the messages. `serfd.features.failover`
decides when to ask, and what follows from the answers.

Words:

    lease      the right to run a resource, such as a virtual IP, for some seconds
    key        the bytes that identify a lease
    voter      a member that is asked who may have a lease; this node may ask itself
    ballot     a message to a voter, in a ping. It *requests* the lease for some seconds, or with a
               duration of 0 ends the request or only asks who has one.
    vote       the answer, in the ping's ack. It names the members whose requests came first.
    bundle     several ballots in one ping.
    session    one lease object of a member, until its plugin stops or replaces it. Ballots are
               numbered within it.
    in charge  a session on this node that knows what runs here, and whose plugin goes on
    news       a vote that this node's voter gives a lease on this node unasked, such as when the
               holder has given the lease back
    chosen     the member to which an operator moves the resource
    watermark  how far the holders of a job have got with its work; `mark` in code
"""
