"""`maint`: takes an instance, a service or a whole node out of rotation, or puts it back.

With -wait, beginning maintenance is a drain, whose progress comes as records with a `State`.
"""

from __future__ import annotations

import os
import sys
lazy from collections.abc import Mapping
lazy from typing import Any

from serfd.base.text import escape_line
from serfd.client import commands
from serfd.client.errors import ConnectionClosed
from serfd.ctl.invocation import (
    CommandFailure,
    Misuse,
    complain,
    connect,
    find_notice,
    render,
    say,
    wants_json,
    with_notice,
)
from serfd.ctl.output import json_text
lazy from serfd.client.commands import Request
lazy from serfd.config.options import Parsed


def maint(given: Parsed) -> str:
    """Begin or end the maintenance of an instance, of a service on one node, or of the node."""
    as_json = wants_json(given)
    instance = given.text("service")
    enable = given.flag("enable")
    node = given.text("node")
    waits = given.flag("wait")
    _check_options(given)
    # Before -disable, find out whether other maintenance will keep the instances withdrawn.
    notice = "" if enable else find_notice(given, "other_maintenance", node, instance)
    state: Mapping[str, Any] = {}
    error = ""
    if waits or node:
        state, error = _follow(given)
    else:
        with connect(given) as client:
            request = commands.maintenance(
                instance,
                enable=enable,
                reason=given.text("reason"),
                until_restart=given.flag("until-restart"),
                until_gone=given.flag("until-gone"),
            )
            client.ask(_with_sudo_user(request))
            if enable and not instance:  # warn of resources that the node has not handed over
                state = {"kept": client.call("problems").get("Kept")}
    result: dict[str, Any] = {"service": instance, "enabled": enable}
    if node:
        result["node"] = node
    if as_json and waits:
        say(render(json_text, {**result, **state, "error": error}))
    if error:
        raise CommandFailure(f"serfctl maint: {escape_line(error)}")
    what = " on ".join(filter(None, (instance, node)))
    if not waits:
        text = f"Maintenance of {what or 'the node'} has {'begun' if enable else 'ended'}\n"
        say(json_text(result) if as_json else text)
    elif not as_json:
        outcome = f"{escape_line(what) or 'The node'} is {'drained' if enable else 'back'}"
        say(render(lambda done: f"{outcome}: {escape_line(done['text'])}\n", state))
    for sentence in (*(state.get("kept") or ()), *state.get("warnings", ())):
        complain(f"Warning: {escape_line(str(sentence))}")
    return with_notice("", notice)


def _check_options(given: Parsed) -> None:
    """Raise Misuse if the options contradict each other or are incomplete."""
    if given.flag("enable") == given.flag("disable"):
        raise Misuse("Either -enable or -disable must be specified.")
    if "service" in given.values and not given.text("service"):
        raise Misuse("Name the instance with -service ID.")
    if "node" in given.values and not given.text("node"):
        raise Misuse("Name the member with -node NAME.")
    for option in ("timeout", "delay"):
        if option in given.values and not given.flag("wait"):
            raise Misuse(f"-{option} needs -wait.")
        if given.seconds(option, 0.0) < 0:
            raise Misuse(f"-{option} is a time to wait: it cannot be negative.")
    for option in ("force", "until-restart", "until-gone"):
        if given.flag(option) and given.flag("disable"):
            raise Misuse(f"-{option} needs -enable.")
    if given.flag("until-gone") and not given.text("service"):
        raise Misuse("-until-gone needs -service with the id of an instance.")


def _request(given: Parsed) -> Request[Any, Any]:
    """Return the request for -wait or -node, which the agent answers with records."""
    instance = given.text("service")
    enable = given.flag("enable")
    timeout = given.seconds("timeout", commands.DRAIN_TIMEOUT)
    if enable:
        request = commands.drain(
            instance,
            reason=given.text("reason"),
            force=given.flag("force"),
            until_restart=given.flag("until-restart"),
            timeout=timeout,
            delay=given.seconds("delay", commands.DRAIN_DELAY),
            until_gone=given.flag("until-gone"),
        )
    else:
        request = commands.undrain(instance, timeout=timeout, delay=given.seconds("delay", 0.0))
    if node := given.text("node"):
        user = os.environ.get("SUDO_USER") or os.environ.get("USER", "")
        fields = {"By": user, "Enable": enable, "Node": node, "Wait": given.flag("wait")}
        request.command = "member-maintenance" + ("-until-gone" if given.flag("until-gone") else "")
        request.body = {**(request.body or {}), **fields}
    return _with_sudo_user(request)


def _with_sudo_user(request: Request[Any, Any]) -> Request[Any, Any]:
    """Add who has typed `sudo` to a request, because the kernel tells the agent only of root."""
    if user := os.environ.get("SUDO_USER"):
        request.body = {**(request.body or {}), "By": user}
    return request


def _follow(given: Parsed) -> tuple[Mapping[str, Any], str]:
    """Show the progress of a command with records; return its last state and its error."""
    state: Mapping[str, Any] = {}
    error = "the agent has not finished the wait: see its log"
    with connect(given, "") as client:  # "": print no "Waiting for ..."
        try:
            for record in client.until_done(_request(given)):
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
            complain(f"Interrupted. {_after_interrupt(state, enable=given.flag('enable'))}")
            raise
    return state, error


def _sentence(state: Mapping[str, Any]) -> str:
    text = escape_line(state["text"])
    return text[:1].upper() + text[1:]


def _after_interrupt(state: Mapping[str, Any], *, enable: bool) -> str:
    """Say what holds after Ctrl-C, as far as the last reported state tells."""
    if not enable:
        return "Maintenance ends when the checks pass."
    # These stages follow the withdrawal: waiting for the readers, then for requests in flight.
    if state.get("stage") in ("readers", "delay"):
        return "Maintenance stays on; -disable ends it."
    return "Maintenance may have begun; -disable ends it."
