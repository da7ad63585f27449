"""Serf's layer on top of gossip: members' statuses, events and queries, without any I/O.

`Node` takes the inputs, and `SerfLayer` connects the components to `serfd.protocol.gossip`, whose
words apply here too. In addition:

    intent        Serf's message that a member joins or leaves; Lamport times order them
    to reap       to forget a failed or left member after a timeout; to prune is to do so at once
    lost          looked for, but not listed: reaped after a failure, or known before a restart
    missing       expected in the cluster, but not there (`MissingMembers`)
    unattended    in maintenance that should end by itself, as for a reboot
    trusted       a list of members that is fit to act on (`TrustRule`)
    handled       an event or query that must not be delivered again, even after a restart
    past          an event from before a join without replay; it is not delivered
    late          an event that arrives after later ones were emitted
    asker         the sender of a query
    relay         a member that forwards a copy of an answer
    definitions   the names, ports and so on of a member's instances. Its tag `svc~` has only their
                  digest and health; the definitions are fetched, and until then are lacking.
    publisher     a member whose tag announces that digest
    later fields  the fields of definitions that travel by name, in a map at the end of a row
    signs         a hidden tag with a digest of a member's problems, and who listens for problems
    trailer       bytes after a member's tags that say which services it reads, that is, routes
                  requests to, so that their drains wait for it
"""
