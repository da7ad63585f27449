"""`/v1/members/NAME/checks`: the output of a member's failing checks.

That output is not gossiped, so the member is asked with Serf queries.
"""

from collections import deque
from collections.abc import Mapping
from contextlib import suppress
from math import inf

import msgspec

from serfd.hooks import HttpAnswer, Status, Struct
from serfd.hooks._bundled import TIMEOUT, answer_time

from .access import Right
from .encoding import answer_json
from .router import Call, Refused, Route

REQUESTS_MAX = 20
PERIOD = 10.0
"""At most `REQUESTS_MAX` requests may send queries in this many seconds, because each query is
gossiped to the whole cluster."""


class UnwellChecks(Struct):
    """The checks that do not pass: the worst, as far as they fit into a packet."""

    checks: Mapping[str, str]
    """`STATUS: OUTPUT` by id."""


class CheckOutput:
    """Sends the query `_checks` about instances, and `_health` about the member's own checks."""

    def __init__(self) -> None:
        self._asked_at = deque([-inf] * REQUESTS_MAX, REQUESTS_MAX)

    def route(self) -> Route:
        """Return the path."""
        return Route(
            "GET",
            "/v1/members/{name}/checks",
            Right.READ,
            self._answer,
            "A member's checks that do not pass, with their output",
            options={"instance": "only the checks that affect the instance with this id"},
            returns=UnwellChecks,
        )

    async def _answer(self, call: Call) -> HttpAnswer:
        agent = call.agent
        (name,) = call.values
        instance = call.option("instance")
        member = agent.member(name)
        now = agent.reactor.seconds()
        if member is None or member.status is not Status.ALIVE:
            raise Refused(404, f"there is no live member {name!r}")
        services = [
            service for service in agent.catalog.services_of(member) if instance in ("", service.id)
        ]
        if instance and not services:
            raise Refused(404, f"{name!r} has no instance {instance!r}")
        questions = {"_checks": instance.encode(errors="replace")}
        if member.tags.get("health") in ("warning", "critical"):
            questions["_health"] = b""
        elif all(service.health == "passing" for service in services):
            return answer_json(UnwellChecks({}))
        if now < self._asked_at[0] + PERIOD:
            raise Refused(429, f"limit reached: {REQUESTS_MAX} such requests in {PERIOD:g} s")
        self._asked_at.append(now)
        timeout = answer_time(agent, [name], TIMEOUT)
        queries = [
            agent.query(*question, nodes=[name], timeout=timeout) for question in questions.items()
        ]
        answers = [answer for query in queries async for answer in query]
        if not answers:
            raise Refused(504, f"{name!r} has not answered")
        checks: dict[str, str] = {}
        for answer in answers:
            with suppress(msgspec.DecodeError, UnicodeError):  # a script may answer every query
                checks |= msgspec.json.decode(answer.payload, type=dict[str, str])
        return answer_json(UnwellChecks(checks))
