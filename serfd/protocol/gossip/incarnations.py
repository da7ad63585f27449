"""How far an incarnation may jump, so that there is always a higher one to answer with.

A member answers a rumour about itself with the next higher incarnation, and on the wire there are
only 2³² of them. HashiCorp's Serf believes any number: at 2³²-1, a member can answer no more.

A fixed limit would not do: a member that answers a rumour at the limit exceeds it, and is no longer
believed by nodes that missed the rumour. So no member jumps beyond `LEAP_MAX` because of a rumour
alone. A node that hears a higher number asks a member, over a stream to its known address:

- about another member, that member itself, whose word is believed whatever it says;
- about itself, the member that passed the rumour on. If that one believes the rumour, the node
  answers it; otherwise nobody does, and there is nothing to answer.
"""

from serfd.base.limits import Bucket, Rates

HIGHEST = 2**32 - 1
"""The highest incarnation that a message can carry."""
LEAP_MAX = 2**31
"""The incarnation up to which any jump is believed. No member gets there by itself: it would have
to change its tags once a second for 68 years."""
STEP_MAX = 64
"""How far the incarnation of a member above `LEAP_MAX` may rise with one rumour."""
STEP_RATE = 4.0
"""Steps a second that are believed of a member above `LEAP_MAX`."""
STEP_BURST = 8.0
"""Such steps that are believed at once."""
ANSWER_RATE = 2.0
"""Rumours about itself that a node above `LEAP_MAX` answers each second; fewer than the steps that
others believe."""
ANSWER_BURST = 4.0
"""Such rumours that are answered at once."""
NEWCOMER_MAX = 3 * 2**30
"""The highest incarnation believed of an unknown member."""
OWN_LEAP_MAX = LEAP_MAX + 2**29
"""The highest incarnation in a rumour about itself that a node refutes, once the member that it has
asked confirms the rumour. From here, constant rumours would take eight years to drive the node to
`NEWCOMER_MAX`."""


class IncarnationLimits:
    """Decides which incarnations are believed because of a rumour.

    Each method returns why one is not believed, or None.
    """

    __slots__ = ("_answers", "_steps")

    def __init__(self) -> None:
        self._steps = Rates(STEP_RATE, STEP_BURST)
        self._answers = Bucket(ANSWER_RATE, ANSWER_BURST)

    def alive(self, name: str, incarnation: int, held: int | None, now: float) -> str | None:
        """Judge a member's own announcement; `held`: its last incarnation, None: it is unknown."""
        if incarnation <= LEAP_MAX or (held is not None and incarnation <= held):
            return None
        stepped = NEWCOMER_MAX if held is None else max(LEAP_MAX, held + STEP_MAX)
        reach = min(stepped, HIGHEST - 1)
        if incarnation > reach:
            return f"incarnation {incarnation} is too high, at most {reach} is believed"
        if held is not None and not self._steps.of(name).take(now):
            return f"incarnation {incarnation} arrives too soon after other high ones"
        return None

    def accusation(self, incarnation: int, held: int) -> str | None:
        """Judge a suspicion or death notice; above `LEAP_MAX`, it may not exceed the `held` one."""
        if incarnation <= max(LEAP_MAX, held):
            return None
        return f"incarnation {incarnation} is too high, the member is at {held}"

    def about_self(self, incarnation: int, own: int, now: float) -> str | None:
        """Judge a rumour that this node would answer with the next higher incarnation.

        The answer must be within reach of nodes that have not heard the rumour.
        """
        if incarnation < LEAP_MAX:
            return None
        if incarnation > own:
            return f"incarnation {incarnation} is too high, this node is at {own}"
        if not self._answers.take(now):
            return f"incarnation {incarnation} is contested too often"
        return None

    def allow_step(self, name: str, now: float) -> None:
        """Believe one more step of a member that has announced it to this node itself."""
        # A negative charge puts one token back into the member's bucket.
        self._steps.of(name).charge(now, -1.0)


def after(incarnation: int) -> int:
    """Return the next higher incarnation; for the highest, itself."""
    return min(incarnation + 1, HIGHEST)
