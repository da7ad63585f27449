"""Withdraws instances, and waits until every member that reads them has applied the change.

`DrainWait` waits until no member counts on this one for a resource, asks peers whether their
instances stay (`PeerRound`), withdraws its `DrainTarget`, and asks the service's readers
(`ReaderRound`). On each of them, `Readers` waits for the `RunProgress` of each file and each
`keep_in_step`. With `verify`, a file's `Verifier` holds that back until the program shows the
file's digest.
"""
