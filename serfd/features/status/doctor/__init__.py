"""Tests the network between this node and other members, and explains what it finds.

Words:

    visit        a series of test pings to one member or seed
    examination  visits to a few random members, the *sample*
    facts        a serfd's answer to a visit over TCP, such as its clock and settings. Serf sends
                 none.
    call back    packets and a connection from the visited member to this node's advertised address,
                 which test the way in
    finding      what an examination finds wrong; its `nodes` are those that may be to blame. It is
                 *listed* if it is among this node's problems (`problem_list.examined`).
    symptom      a sign in ordinary gossip that the network may be at fault
"""
