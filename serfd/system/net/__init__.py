"""Connects the protocol to Twisted's sockets, timers and threads.

Words:

    node     the protocol's state machine, which does no I/O
    input    a call of one of the node's methods with the current time, such as for a packet
    effect   an order with which the node answers an input, such as `SendPacket`
    command  an input whose result comes later, in the effect `Finish`
    driver   passes inputs to the node, and carries out its effects
    stream   one TCP connection. Its *link* is Twisted's protocol object for it.
"""
