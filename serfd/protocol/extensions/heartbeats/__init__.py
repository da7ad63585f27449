"""Detects the failure of a member with `fail_after` from its missing heartbeats (spec/heartbeats).

`heartbeats` runs on the member that has the setting, and `watcher` on the nodes that monitor it.

Words:

    volunteer  a node that has answered the member's *invitation* with an *offer* to monitor it
    watcher    one of the three best volunteers. Two get the heartbeats, which name the others.
    reserve    any other volunteer. It replaces a lost watcher, and pings the member only in a wave
               or on request.
    reminder   what a volunteer without heartbeats gets now and then
    farewell   what a volunteer gets when it is dismissed
    inquiry    one node's question to another for how long the member has ignored its pings
    deputy     a node that pings the member only because of an inquiry
    headcount  pings to random members, to rule out that this node is cut off itself
    verdict    the rumour that the member is dead
    lost       a member that is suspected or declared failed
    wave       many losses in a short time
    to flap    to keep failing and coming back. Nodes refuse to monitor such a member.

Invitations, reminders and farewells are forms of `Heartbeat` too.
"""
