"""Decides what a member does about the version that it has of a service. `catch_up.py` acts.

n3 starts with its service withdrawn, and learns that it has missed version 2. It keeps the service
withdrawn while it catches up, provided that enough others serve. If they do not, it returns the
service: otherwise the cluster might have no instance in use although n3's old one works.
"""

from dataclasses import dataclass
from enum import Enum, auto


@dataclass(frozen=True, kw_only=True)
class CatchUpFacts:
    """What one member knows about itself and one service."""

    differs: bool
    """What it has installed is not the last successful deploy."""
    can_converge: bool
    """That deploy's job has `converge`, and its request can be used again."""
    is_target: bool
    """A deploy of the service would include it."""
    is_informed: bool
    """It may act on its list of members, and has asked the others for their records of deploys."""
    has_waited: bool
    """Its wait to become informed after its start, `HOLD_TIME`, is over."""
    has_tried: bool
    """It has run that deploy's job by itself before."""
    is_attempting: bool
    """An attempt to catch up is under way."""
    others_serve: bool
    """Other members have `healthy_min` healthy instances, and at least one."""
    is_blocked: bool
    """Catching up has failed on another member, so this one must not risk it: its instance works,
    or is critical but still has time to recover."""
    serves_minimum: bool
    """It has a healthy instance, and the job has a `healthy_min`."""
    is_free: bool
    """No deploy or program is under way here, and no attempt has just failed."""
    is_returned: bool = False
    """Its failed attempt had left the service withdrawn, and an operator has put that back."""
    retries: bool = False
    """The job has `converge_retry`, so a failed attempt is repeated."""


class CatchUpAction(Enum):
    """What a member does about its version."""

    NOTHING = auto()
    TELL = auto()
    """Only an operator can give it the right version."""
    GIVE_UP = auto()
    """Its attempt has failed, and is not repeated."""
    STOP = auto()
    """It keeps what it has, because another member's attempt has failed."""
    WAIT = auto()
    SERVE = auto()
    """It waits, because `healthy_min` needs its instances."""
    BEGIN = auto()

    @property
    def is_pending(self) -> bool:
        """Whether the member is going to run the job by itself, or is doing so."""
        return self in (CatchUpAction.WAIT, CatchUpAction.SERVE, CatchUpAction.BEGIN)


def keeps_hold(facts: CatchUpFacts) -> bool:
    """Whether a service that the member has withdrawn at its start stays withdrawn."""
    is_decided = facts.is_informed or facts.has_waited
    catches_up = (
        facts.differs and facts.can_converge and not (facts.is_blocked or facts.is_returned)
    )
    return not is_decided or (catches_up and facts.others_serve)


def next_action(facts: CatchUpFacts) -> CatchUpAction:
    """Return what the member does next."""
    # An attempt under way is not called off here. It makes `has_tried` true itself, which would
    # otherwise read as a failure.
    if not facts.is_attempting:
        if not (facts.differs and facts.is_target):
            return CatchUpAction.NOTHING
        if facts.has_tried and (facts.is_returned or not facts.retries):
            return CatchUpAction.GIVE_UP
        if not facts.can_converge:
            return CatchUpAction.TELL
        if facts.is_blocked:
            return CatchUpAction.STOP
    if not facts.is_informed:
        return CatchUpAction.WAIT
    if facts.serves_minimum and not facts.others_serve:
        return CatchUpAction.SERVE
    return CatchUpAction.BEGIN if facts.is_free and not facts.is_attempting else CatchUpAction.WAIT
