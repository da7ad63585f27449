"""Drains: puts instances into maintenance, and waits until no member sends them requests.

A *reader* is a member that routes requests to a service, for example by a load balancer's generated
file. To drain a whole node, `DrainWait` first waits until no member counts on it to take over a
resource, such as a virtual IP. It asks the service's other members whether their instances stay
(`PeerRound`), withdraws its `DrainTarget`, and asks the readers to confirm (`ReaderRound`). A
forced drain begins with the withdrawal.

On a reader, `Readers` waits for the `RunProgress` of each generated file and each `keep_in_step`.
With the setting `verify`, a file's `Verifier` holds that back until the program shows the file's
digest.
"""
