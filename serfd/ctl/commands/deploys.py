"""`deploys`: shows which version of each service the members have, and the last deploys.

A member that was down at a deploy's start is left out; with `converge`, it catches up later.
"""

from __future__ import annotations

import time
lazy from collections.abc import Iterator, Mapping
lazy from typing import Any

from serfd.base.text import escape_line, some_names
from serfd.ctl.invocation import Misuse, connect, render, wants_json
from serfd.ctl.output import columns, json_text
lazy from serfd.config.options import Parsed
lazy from serfd.ctl.commands.stop_deploy import stop_deploy

_REMARK_BY_STATE = {
    "current": "",
    "behind": "has missed the last successful deploy",
    "ahead": "from a deploy that has not succeeded",
    "incomplete": "its job is running, or has failed",
    "unknown": "no deploy is known to have run there",
}


def deploys(given: Parsed) -> str:
    """Ask all members for their versions, and list those with the last deploys."""
    as_json = wants_json(given)
    if "stop" in given.values:
        return stop_deploy(given)
    if given.arguments[1:]:
        raise Misuse("At most one service may be specified.")
    with connect(given, "the members to answer") as client:
        reply = client.call("deploys")

    def write(body: Mapping[str, Any]) -> str:
        found = dict(body["Deploys"])
        for name in given.arguments:
            found["services"] = [
                service for service in found["services"] if service["service"] == name.lower()
            ]
        return json_text(found) if as_json else deploys_text(found)

    return render(write, reply)


def deploys_text(found: Mapping[str, Any]) -> str:
    """Format each service's versions and deploys, and name the members that have not answered."""
    blocks = [_service_text(service) for service in found["services"]]
    blocks = blocks or ["No member that has answered has a job with drain for such a service.\n"]
    if names := sorted({*found["unknown"], *found["silent"]}):
        why = "they are down or silent, lack the job, or run Serf"
        blocks.append(escape_line(f"Not known: the versions on {some_names(names)}; {why}") + "\n")
    return "\n".join(blocks)


def _service_text(service: Mapping[str, Any]) -> str:
    versions = [
        (
            name,
            held["version"] or "-",
            held["deploy"] or "-",
            _REMARK_BY_STATE.get(held["state"], held["state"]),
        )
        for name, held in sorted(service["versions"].items())
    ]
    rows = [
        (
            time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(deploy["time"])),
            deploy["id"],
            deploy["job"],
            deploy["version"] or "-",
            deploy["author"] or "-",
            "; ".join((deploy["result"], *_remarks(deploy))),
        )
        for deploy in service["deploys"]
    ]
    name = escape_line(service["service"])
    return f"Versions of {name}:\n{_table(versions)}Deploys of {name}:\n{_table(rows)}"


def _remarks(deploy: Mapping[str, Any]) -> Iterator[str]:
    """Yield what the members that are not simply done are doing, or what has become of them."""
    groups: dict[str, list[str]] = {}
    for name, progress in deploy["members"].items():
        if progress["step"] != "done":
            has_reason = progress["step"] in ("failed", "skipped") and progress.get("text")
            why = f" ({progress['text']})" if has_reason else ""
            groups.setdefault(f"{progress['step']}{why}", []).append(name)
    for name in deploy["left_out"]:
        if name not in deploy["catch_ups"] and name not in deploy["members"]:
            groups.setdefault("left out", []).append(name)
    for name, progress in deploy["catch_ups"].items():
        what = "caught up" if progress["step"] == "done" else f"catching up: {progress['step']}"
        groups.setdefault(what, []).append(name)
    return (f"{some_names(names)} {what}" for what, names in groups.items())


def _table(rows: list[Any]) -> str:
    lines = columns(rows).splitlines() or ["none"]
    return "".join(f"  {line.rstrip()}\n" for line in lines)
