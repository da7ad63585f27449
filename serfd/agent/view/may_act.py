"""May this member act? One named rule for each kind of action, all of them pure functions.

`Trust` says whether the member list is right. Waiting for that is always safe, but a member that
has lost its only peer would wait for ever. So the rules differ in what a wrong action costs, and
each says why. tests/agent/view/test_may_act.py shows them side by side.

Leases and their voters are described in `serfd.features.failover`.
"""

from typing import NamedTuple

from serfd.events import Trust

ALONE_TIME = 60.0
"""Seconds after its start from which a member that has met nobody may alert."""

_PAUSED = "catching up: this process was suspended, and is asking others what it has missed"


class Situation(NamedTuple):
    """What a member knows about its own place in the cluster, at one moment."""

    trust: Trust
    is_survivor: bool = False
    is_restarted_survivor: bool = False
    """Whether it had at most one other member before its restart, and has waited for it in vain."""
    is_catching_up: bool = False
    """Whether its process was suspended, and has not learned yet all that it has missed."""


def is_completing(trust: Trust) -> bool:
    """Whether the list is being completed, so that a request does well to wait for it."""
    return trust in (Trust.JOINING, Trust.RECOVERING, Trust.FETCHING)


def is_on_its_own(trust: Trust) -> bool:
    """Whether no other member can be expected to answer, so that waiting does not help."""
    return trust in (Trust.ISOLATED, Trust.LEFT)


def may_be_cut_off(trust: Trust) -> bool:
    """Whether the members that are listed as failed may only have been out of reach."""
    return trust in (Trust.ISOLATED, Trust.RECOVERING)


def has_lost_several(situation: Situation) -> bool:
    """Whether the member has lost all others, and several at once, so that it is likely cut off."""
    return situation.trust is Trust.ISOLATED and not situation.is_survivor


def is_usual_distrust(trust: Trust) -> bool:
    """Whether every start or leave passes through this state, so that it is no problem."""
    return trust in (Trust.JOINING, Trust.FETCHING, Trust.LEFT)


# Changing things. These rules ignore `is_catching_up`, because a suspension is noticed only after
# the process has woken up. What must not happen twice needs a lease, which ends by the clock.


def may_write_list(trust: Trust, *, allow_empty: bool) -> bool:
    """Whether a generated file, such as a balancer's list of servers, may be rewritten now.

    A survivor may not: an outdated list serves better than an empty one. The file's setting
    `allow_empty` overrides that, except while the member is `JOINING` or `FETCHING`.
    """
    return bool(trust) or (allow_empty and trust not in (Trust.JOINING, Trust.FETCHING))


def may_take_turns(situation: Situation) -> bool:
    """Whether the member may take part in a deploy, or in another run in turns.

    A survivor may, or a pair could not be repaired while one host is down. After a restart it may
    not, because it cannot know what its peer has deployed meanwhile.
    """
    return bool(situation.trust) or situation.is_survivor


def why_no_turns(situation: Situation) -> str:
    """Return why `may_take_turns` refuses; empty if it does not."""
    return "" if may_take_turns(situation) else situation.trust.reason


def may_run_once(situation: Situation, *, has_unseen: bool, acts_alone: bool) -> bool:
    """Whether the member may run a job that only one member is to run.

    `has_unseen`: the job's file names members that this one has not met since its restart. It only
    seems to be a survivor then, and one of them may run the job. `acts_alone`: it has met nobody
    within `alone_after` seconds of its start. By that setting, the operator accepts a second run.
    """
    return bool(situation.trust) or (situation.is_survivor and not has_unseen) or acts_alone


def may_take_lease(trust: Trust, *, quorum: int, acts_alone: bool) -> bool:
    """Whether the member may begin to hold a resource.

    With a quorum, the voters decide, so the list need not be right. Without one, the list says who
    is gone. An isolated member may take over all the same, or a pair would never fail over.
    `Owners` restricts that with `has_lost_several`.
    """
    if acts_alone:
        return True
    if quorum > 1:
        return trust not in (Trust.JOINING, Trust.LEFT)
    return trust in (Trust.TRUSTED, Trust.ISOLATED)


# Telling people. No lease guards a message, so these rules do heed `is_catching_up`.


def doubt_about_outages(situation: Situation) -> str:
    """Return why the member cannot tell what is down; empty if it can.

    A survivor can, also after a restart: nobody else is left to report its peer.
    """
    if situation.is_catching_up:
        return _PAUSED
    if situation.is_survivor or situation.is_restarted_survivor:
        return ""
    return situation.trust.reason


def may_report(situation: Situation, *, uptime: float) -> bool:
    """Whether the member's view is current, or as good as it will get, so that it may alert.

    A member that stays alone may be the only one left, as after a power cut of all. It cannot tell
    what is down, but it can say whom it misses. `uptime` is in seconds.
    """
    if situation.trust is Trust.JOINING:
        return uptime >= ALONE_TIME
    return situation.trust is Trust.ISOLATED or not doubt_about_outages(situation)


def is_stale(situation: Situation) -> bool:
    """Whether the list is trusted, but may be outdated because the process has just woken up."""
    return bool(situation.trust) and situation.is_catching_up
