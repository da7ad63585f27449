"""Runs whole clusters on virtual time, under faults that a seed determines.

`Cluster` is the way in. Its `Agenda` holds what happens next, its `Interpreter` runs the nodes, and
its `Record` keeps what was seen. The same seed gives the same run, to the last byte.

Words:

    place       a position in the cluster, which outlasts restarts. Its key, such as `n0`, is also
                the name of its node.
    process     one life of a node in a place, from its start to its end
    twin        a process that has taken the name of another place's node
    deaf, mute  a node that receives nothing, and one whose messages never arrive
    island      a group of running nodes that can find each other
    spell       the period for which one fault lasted
    accusation  a node's suspicion of a member, or its report that the member has failed
    excuse      a spell that stood between the two; without one, the accusation is wrong
    to judge    to apply a check to a case. A case for which the protocol promises nothing is
                exempt; `Shares` counts both, so that no check passes by exempting all.
"""
