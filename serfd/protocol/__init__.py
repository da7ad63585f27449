"""What a member says and decides, without a clock, socket, file or thread.

Each row imports only from the rows below it:

    serf/                       statuses, events, queries, keys, coordinates, the snapshot
    extensions/                 what serfd adds to pings: heartbeats, votes, questions, tests
    gossip/                     SWIM and Lifeguard, the state exchange
    wire/                       bytes to messages and back
    context, effects, timers    what the parts of a node share, and what they want done
    formats                     keeps the fields that a later release has written
"""
