"""The command `maint`."""

from __future__ import annotations

import sys

from serfd.client import commands
from serfd.client.errors import ConnectionClosed
from serfd.ctl.invocation import Failure, Misuse, complain, connect, render, say, wants_json
from serfd.ctl.output import json_text
from serfd.text import escape_line

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Mapping
    from typing import Any

    from serfd.options import Parsed


def maint(given: Parsed) -> str:
    """Begin or end the maintenance of an instance, of a service on this node, or of the node."""
    as_json = wants_json(given)
    instance, enable = given.text("service"), given.flag("enable")
    _check(given)
    if given.flag("wait"):
        return _wait(given, as_json=as_json)
    with connect(given) as client:
        client.maintenance(
            instance, enable=enable, reason=given.text("reason"),
            until_restart=given.flag("until-restart"),
        )  # fmt: skip
    if as_json:
        return json_text({"service": instance, "enabled": enable})
    return f"Maintenance of {instance or 'the node'} has {'begun' if enable else 'ended'}\n"


def _check(given: Parsed) -> None:
    if given.flag("enable") == given.flag("disable"):
        raise Misuse("Either -enable or -disable must be specified.")
    if given.arguments or ("service" in given.values and not given.text("service")):
        raise Misuse("Name the instance with -service ID.")
    for option in ("timeout", "delay"):
        if option in given.values and not given.flag("wait"):
            raise Misuse(f"-{option} needs -wait.")
        if given.seconds(option, 0.0) < 0:
            raise Misuse(f"-{option} is a time to wait: it cannot be negative.")
    for option in ("force", "until-restart"):
        if given.flag(option) and given.flag("disable"):
            raise Misuse(f"-{option} needs -enable.")


def _wait(given: Parsed, *, as_json: bool) -> str:
    instance, enable = given.text("service"), given.flag("enable")
    timeout = given.seconds("timeout", commands.DRAIN_TIMEOUT)
    if enable:
        request = commands.drain(
            instance, reason=given.text("reason"), force=given.flag("force"),
            until_restart=given.flag("until-restart"), timeout=timeout,
            delay=given.seconds("delay", commands.DRAIN_DELAY),
        )  # fmt: skip
    else:
        request = commands.undrain(instance, timeout=timeout, delay=given.seconds("delay", 0.0))
    state: Mapping[str, Any] = {}
    error = "the agent has not finished the wait: see its log"
    with connect(given, "") as client:
        try:
            for record in client.until_done(request):
                state = record.get("State") or state
                if record.get("Type") == "result":
                    error = str(record.get("Error") or "")
                    if record.get("Code") == "last-instance":
                        error += ". Nothing has changed; -force drains it anyway"
                    break
                print(render(_sentence, state), file=sys.stderr, flush=True)
        except ConnectionClosed:
            error = "the agent has stopped during the wait; `serfctl status` shows what holds"
        except KeyboardInterrupt:
            complain(f"Interrupted. {_after_interrupt(state, enable=enable)}")
            raise
    if as_json:
        say(render(json_text, {"service": instance, "enabled": enable, **state, "error": error}))
    if error:
        raise Failure(f"serfctl maint: {escape_line(error)}")
    if not as_json:
        what = f"{escape_line(instance) or 'The node'} is {'drained' if enable else 'back'}"
        say(render(lambda done: f"{what}: {escape_line(done['text'])}\n", state))
    for sentence in state.get("kept") or ():
        complain(f"Warning: {escape_line(str(sentence))}")
    return ""


def _sentence(state: Mapping[str, Any]) -> str:
    text = escape_line(state["text"])
    return text[:1].upper() + text[1:]


def _after_interrupt(state: Mapping[str, Any], *, enable: bool) -> str:
    if not enable:
        return "Maintenance ends when the checks pass."
    if state.get("stage") in ("readers", "delay"):
        return "Maintenance stays on; -disable ends it."
    return "Maintenance may have begun; -disable ends it."
