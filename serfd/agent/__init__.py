"""The running node, as plugins, clients and applications use it.

`local_node` builds the node and its `Agent`, and `joining` finds its cluster. `view/` selects
members and instances, and `outages/` decides which of them are down. A `feature` attaches to the
agent through `feature_hooks`.

Words:

    node         this member's protocol: a state machine without I/O
    driver       passes each input to the node and carries out the effects. Every change of the
                 node goes through it.
    plugin host  runs the plugins. Their hooks get an event when the node *emits* it.
    mailbox      the events that wait for one plugin. Its *journal*, if any, keeps them on disk.
    snapshot     the file in which the node saves its peers and Lamport clocks for a restart
    trust        whether the member list is fit to act on, unlike while the node is joining or cut
                 off. Of the values of `Trust`, only `TRUSTED` is true.
    missing      a member that has failed, or has left for a reboot and is expected back. It is
                 only *presumed* so if nobody saw it fail, but it has not been met since a restart.
    unattended   maintenance for a reboot or a deploy, which should end by itself. It is *overdue*
                 after `return_timeout`. A member or instance that a person has put into
                 maintenance is *taken out*, without a time limit.
    survivor     a member that is isolated, but had only one other member to lose. One that loses
                 several at once is probably cut off itself.
    problem      an entry of `serfctl status`, with a cause and a remedy
    question     a message to one member, unlike Serf's queries. A *topic* is one kind of question,
                 and a *survey* puts a question to many members.
    seed         an entry of a *join list* (`start_join`, `retry_join`): an address, a host name or
                 `exec=COMMAND`. A join with *replay* also delivers the cluster's recent events.
    bootstrap    to stop waiting for other members, and serve as the first of a new cluster
"""
