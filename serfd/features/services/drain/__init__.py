"""Drains: puts instances into maintenance, and waits until no member sends them requests.

To drain a whole node, `DrainWait` first waits until no member counts on it to take over a resource.
It asks the peers whether their instances stay (`PeerPoll`), withdraws its `DrainTarget`, and asks
the readers to confirm (`ReaderPoll`). A forced drain begins with the withdrawal.
docs/spec/draining.md has the protocol.

On a reader, `Readers` waits for the `RunProgress` of each generated file and each `keep_in_step`.
With the setting `verify`, a file's `Verifier` holds that back until the program shows the file's
digest.

Words:

    wait         one drain or return under way; its *target* is the scope that it acts on
    peer         another member with the same service
    claim        a wait's notice that it is about to withdraw its target, so that two drains do not
                 count on each other
    request      the `Apply` that a wait repeats to a reader. Each affected plugin there gets a
                 *job* for it, and the member answers with their `Progress`.
    stuck        a job whose reader keeps the instance on purpose, for example as the last one
    order        asks another member to begin or end its maintenance
    ticket       a random number from that member, which soon expires and begins only one order
"""
