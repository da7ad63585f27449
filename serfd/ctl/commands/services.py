"""`services`: lists the instances of services."""

from __future__ import annotations

import sys
lazy from collections.abc import Mapping, Sequence
lazy from typing import Any

from serfd.base.text import escape_line
from serfd.client.values import Instance
from serfd.ctl.invocation import Misuse, complain, connect, render, wants_json
from serfd.ctl.output import aligned, json_text
from serfd.ctl.terminal import table, wants_colour
lazy from serfd.config.options import Parsed

_HEADINGS = ("SERVICE", "NODE", "HEALTH", "ADDRESS", "ID", "TAGS")


def services(given: Parsed) -> str:
    """List the instances of all services, or of one."""
    as_json = wants_json(given)
    if len(given.arguments) > 1:
        raise Misuse("At most one service can be named.")
    name = "".join(given.arguments)
    healthy = given.flag("healthy")
    with connect(given) as client:
        # Without `stale`, the agent refuses to answer while its list of members may be incomplete.
        found = client.services(name, healthy=healthy, stale=given.flag("stale"))
    if not (found or as_json):
        of = f" of {escape_line(name)}" if name else ""
        what = "healthy instances" if healthy else "instances"
        complain(f"serfctl services: there are no {what}{of}")
        return ""
    return render(_json if as_json else _text, found)


def _sorted(found: Sequence[Mapping[str, Any]]) -> list[Instance]:
    return sorted(
        map(Instance, found),
        key=lambda instance: (instance.name.lower(), instance.node, instance.id),
    )


def _json(found: Sequence[Mapping[str, Any]]) -> str:
    fixed_attributes = Instance.__slots__
    shown = [
        {name: getattr(instance, name) for name in fixed_attributes} | instance.fields
        for instance in _sorted(found)
    ]
    return json_text({"instances": shown})


def _text(found: Sequence[Mapping[str, Any]]) -> str:
    rows = []
    for instance in _sorted(found):
        tags = ",".join(instance.tags)
        cells = instance.name, instance.node, instance.health, instance.endpoint, instance.id, tags
        rows.append(tuple(map(escape_line, cells)))
    if sys.stdout.isatty():
        return table([_HEADINGS, *rows], coloured=wants_colour())
    return aligned(rows)
