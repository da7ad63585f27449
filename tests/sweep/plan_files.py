"""Plans as TOML, so that a run keeps its meaning when seeds come to draw other plans."""

import json
import tomllib
from dataclasses import MISSING, fields
from pathlib import Path

from serfd.sim.faults import Fault, Kind
from tests.sweep.outages.plan import OutagePlan
from tests.sweep.plan import Action, Plan
from tests.sweep.shop.plan import ShopPlan

REGRESSIONS = Path(__file__).with_name("regressions")
"""Runs in which the sweep has found a fault, reduced to the steps that the fault needs."""


def read(path):
    """Return the plan in a file."""
    stored = tomllib.loads(Path(path).read_text())
    kind = OutagePlan if "reporters" in stored else ShopPlan if "patience" in stored else Plan
    return kind(**{**stored, "steps": [_step(**each) for each in stored.get("steps", ())]})


def as_text(plan):
    """Return a plan as `read` expects it, without the fields that have their defaults."""
    lines = []
    for each in fields(plan):
        default = each.default if each.default_factory is MISSING else each.default_factory()
        if each.name != "steps" and (value := getattr(plan, each.name)) != default:
            lines.append(f"{each.name} = {_toml(value)}")
    steps = sorted(plan.steps, key=lambda step: step.at)
    lines += ["steps = [", *(f"    {_toml(_table(step))}," for step in steps), "]"]
    return "\n".join(lines) + "\n"


def _step(at, fault="", who=(), lasts=0.0, much=0.0, action="", arguments=()):
    if fault:
        return Fault(at, Kind[fault.upper()], tuple(who), lasts, much)
    return Action(at, action, tuple(arguments))


def _table(step):
    if isinstance(step, Fault):
        rest = {"fault": step.kind.name.lower(), "who": step.who, "lasts": step.lasts}
        rest["much"] = step.much
    else:
        rest = {"action": step.method, "arguments": step.arguments}
    return {"at": step.at} | {key: value for key, value in rest.items() if value}


def _toml(value):
    match value:
        case dict():
            return f"{{ {', '.join(f'{key} = {_toml(each)}' for key, each in value.items())} }}"
        case list() | tuple():
            return f"[{', '.join(map(_toml, value))}]"
        case float():
            return repr(round(value, 4))
        case _:
            return json.dumps(value)
