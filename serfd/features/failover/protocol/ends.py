"""The ends of requests that a member passes on to voters that have missed them.

Unless a lost end is passed on, a successor waits until the request expires. An end cannot cause two
holders, because it names a ballot, and a voter ends only requests with a lower number. n2 gives the
lease back and later takes it again: the old end, if n1 passes it on late, leaves the new request
standing (leases.md §2, `ended`).
"""

from serfd.features.failover.protocol.knowledge import Knowledge
from serfd.protocol.wire.ballots import ANY_MARK, RIVALS_MAX, Ended


def missed_ends(known: Knowledge) -> tuple[Ended, ...]:
    """Return the last ballots of rivals that some voters name, if others know them to be over.

    n2 gives the lease back, but cannot reach n3. n1 holds with the vote of n2, and then n2 dies.
    n3 would refuse n1 for the request of n2, until the lease of n1 has expired too.
    """
    # An end is passed on if its member is a rival for some voter, but no longer for the one that
    # reports the end.
    votes = known.votes
    named = {name for vote in votes.values() for name in vote.rivals}
    if known.own is None or not named:
        return ()
    missed = {
        end: None
        for vote in (votes | {known.name: known.own}).values()
        for end in vote.ended
        if end[0].decode("utf-8", "surrogateescape") in named.difference(vote.rivals)
    }
    return tuple(missed)[-RIVALS_MAX:]


def ends_of_leftovers(known: Knowledge) -> tuple[Ended, ...]:
    """Return the ballots that would end the requests of this member's earlier sessions.

    The daemon of n1 crashes during `gained`, so the voters keep its request for `timeout`. The next
    daemon holds at once, and later gives the lease back. n2 must not wait for the first request.
    """
    # Sorting keeps the highest number of each session, and the next number ends that request.
    last = dict(
        sorted(leftover for heard in known.heard.values() for leftover in heard.vote.leftovers)
    )
    name = known.name.encode("utf-8", "surrogateescape")
    return tuple((name, session, min(number + 1, ANY_MARK)) for session, number in last.items())


def count_reported_ends(known: Knowledge) -> int:
    """Return how many ends the other voters have reported in this round."""
    return sum(len(vote.ended) for name, vote in known.votes.items() if name != known.name)
