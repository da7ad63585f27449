"""`DeliveryOrders`: has all members retry or skip failed events, for `serfctl deliveries -all`.

A member carries an order out once, and answers each copy of it with how far it has got. The asker
repeats the order until the member has stored the change. docs/spec/outcomes.md has the messages.
"""

from typing import Literal

from msgspec import Struct, to_builtins
from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater

from serfd.agent.agent import Agent
from serfd.agent.asking import NoAnswer, pack
from serfd.agent.event_outcomes import OutcomeState
from serfd.agent.surveys import PART_SIZE, LongTopic
from serfd.base.bounded import BoundedMap
from serfd.base.errors import CommandError
from serfd.base.text import cut, shown, some_names
from serfd.features.status.long_question import LongQuestion
from serfd.features.status.overview.event_survey import EventSurvey

ORDERS_MAX = 64
"""The most orders whose results a member keeps for their askers."""
FIRST_PAUSE = 0.01
PAUSES_MAX = 11
"""The asker doubles its pause while a member is storing. That member gives its disk up sooner."""

_WHY_UNANSWERED = {
    OutcomeState.DOWN: "out of service; run the command again when it is back",
    OutcomeState.OLDER: "runs an older serfd; run the command there with an id, and without -all",
    OutcomeState.SILENT: "has not confirmed it; see serfctl deliveries -all",
}


class _Order(LongQuestion, frozen=True):
    token: int = 0
    """Tells a repeated order from a new one."""
    action: Literal["retry", "skip"] = "retry"
    plugin: str = ""
    wanted: str = ""
    force: bool = False
    by: str = ""


class _Result(Struct):
    is_final: bool = False
    has_plugin: bool = True
    done: list[str] = []
    refused: dict[str, str] = {}
    notes: list[str] = []
    warnings: list[str] = []


class DeliveryOrders:
    """Gives the members orders, and carries out theirs."""

    def __init__(self, agent: Agent, survey: EventSurvey) -> None:
        self._agent = agent
        self._survey = survey
        self._topic = LongTopic(agent, "/change-deliveries", _Order, _Result, self._own_result)
        self._results: BoundedMap[tuple[str, int], _Result] = BoundedMap(ORDERS_MAX)

    async def give(
        self, action: Literal["retry", "skip"], plugin: str, wanted: str, by: str, *, force: bool
    ) -> dict[str, object]:
        """Have all members retry or skip a plugin's failed events; return the reply for RPC.

        Raises CommandError if no member is seen to have what the order names, and none is silent.
        """
        token = self._agent.random.getrandbits(63)
        order = _Order(0, 0, token, action, plugin, wanted, force, cut(by))
        if len(pack(order)) > PART_SIZE:
            raise CommandError("the names are too long for -all; name the event by its id")
        living, down, _, _ = self._survey.attendance()
        answers = await self._final_answers(sorted(living), order)
        results = {name: it for name, it in sorted(answers.items()) if isinstance(it, _Result)}
        unanswered = dict.fromkeys(sorted(down), OutcomeState.DOWN)
        for name, answer in sorted(answers.items()):
            if answer is NoAnswer.SILENT:
                unanswered[name] = OutcomeState.SILENT
            elif answer is NoAnswer.ABSENT:  # Serf answers otherwise, and has no failed events
                unanswered[name] = OutcomeState.OLDER
        absences = []
        for state, why in _WHY_UNANSWERED.items():
            if names := [name for name in unanswered if unanswered[name] is state]:
                absences.append(f"{some_names(names)}: {why}")
        if OutcomeState.SILENT not in unanswered.values():  # such a member may have obeyed
            _refuse_if_unknown(order, list(results.values()), absences)
        notes = [f"{name}: {note}" for name, it in results.items() for note in it.notes]
        return {
            "Done": {name: it.done for name, it in results.items() if it.done},
            "Refused": {name: it.refused for name, it in results.items() if it.refused},
            "Notes": notes + absences,
            "Warnings": [f"{name}: {why}" for name, it in results.items() for why in it.warnings],
            "Unanswered": to_builtins(unanswered),
        }

    async def _final_answers(
        self, members: list[str], order: _Order
    ) -> dict[str, _Result | NoAnswer]:
        answers = await self._topic.survey(members, order)
        for pauses in range(PAUSES_MAX):
            if not (storing := _still_storing(answers)):
                break
            await deferLater(self._agent.reactor, FIRST_PAUSE * 2**pauses)
            answers |= await self._topic.survey(storing, order)
        return answers | dict.fromkeys(_still_storing(answers), NoAnswer.SILENT)

    # Obeying.

    def _own_result(self, asker: str, order: _Order) -> _Result:
        key = asker, order.token
        if key not in self._results:
            self._results[key] = result = _Result()
            _ = Deferred.fromCoroutine(self._carry_out(asker, order, result))
        return self._results[key]

    async def _carry_out(self, asker: str, order: _Order, result: _Result) -> None:
        author = f"{order.by} on {asker}"
        try:
            host = self._agent.plugin_host
            commands = host.deliveries_commands(order.plugin) if order.plugin else ()
            result.has_plugin = bool(commands)
            for command in commands:
                reply = await command.change_failed(
                    order.action, order.wanted, author, force=order.force
                )
                result.done, result.refused = reply["Done"], reply["Refused"]
                result.notes, result.warnings = reply["Notes"], reply["Warnings"]
        except CommandError as error:
            result.refused = {order.wanted: str(error)}
        result.is_final = True


def _still_storing(answers: dict[str, _Result | NoAnswer]) -> list[str]:
    return [name for name, it in answers.items() if isinstance(it, _Result) and not it.is_final]


def _refuse_if_unknown(order: _Order, results: list[_Result], absences: list[str]) -> None:
    if not any(result.has_plugin for result in results):
        what = f"a plugin named {shown(order.plugin)}"
    elif order.wanted != "all" and not any(result.done or result.refused for result in results):
        event = f"the failed event {shown(order.wanted)} for the plugin {shown(order.plugin)}"
        what = f"{event}; see serfctl deliveries -all"
        if order.wanted.startswith("user"):
            what += ". A filter leaves out the events that a newer one has replaced; give their ids"
    else:
        return
    nobody = "no member that has answered" if absences else "no member"
    raise CommandError(". ".join([f"{nobody} has {what}", *absences]))
