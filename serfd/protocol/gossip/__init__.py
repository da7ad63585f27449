"""Finds out which members are alive: SWIM with Lifeguard, without any I/O.

`PacketCodec` decodes a packet, and `Memberlist._handle` passes a ping to `Prober`, a rumour to
`Rumours` and Serf's messages to `SerfLayer`. What must be passed on goes into the `Outbox`.

A stream goes to `Exchanges`, whose `StreamReader` decodes in slices so that a large state delays no
ping. `Merges` then merges the members, and `PushPullMerger` Serf's clocks and events.

Words:

    layer above   `serfd.protocol.serf`, which adds tags, events and queries, and is the `Delegate`
    rumour        an alive, suspect or dead message about a member
    farewell      the dead message by which a member leaves: it is its own accuser
    present       alive or suspect. A member that is dead or has left has ended.
    tombstone     the last incarnation of a forgotten member, so that old rumours cannot revive it
    verdict       the declaration that a member has failed
    doubtful      a verdict that this node reached while nobody answered it
    dispute       pings to a member that one node lists as alive and another as ended
    holder        the member at the known address of a name; a claimant is at another one
    namesake      a claimant of this node's own name
    stream        a TCP connection, for one request and at most one answer
    state         what a push/pull carries: the member table, and a part for the layer above
    news          members in a state that other nodes may not know yet
    fetch         a request of the layer above, on a stream
    handle        a caller's token for a broadcast or a join; the delegate gets it back at the end
    to hold back  to postpone pings and retransmits while this node is short of CPU time (`Lag`)
"""
