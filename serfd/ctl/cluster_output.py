"""What `serfctl status -all` prints."""

from __future__ import annotations

from serfd.ctl.output import columns
from serfd.ctl.service_output import health_rows, some_names
from serfd.text import escape_line

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence
    from typing import Any

NAMES_SHOWN = 20
"""Members that one row names; the JSON has all."""

_AUTHORS = {"operator": "an operator", "deploy": "a deploy", "shutdown": "a shutdown"}
_UNHEARD = (
    ("silent", "Silent:", "no answer; run serfctl doctor MEMBER"),
    ("failed", "Failed:", "start serfd there; if it is gone for good, serfctl force-leave MEMBER"),
    ("older", "Older:", "Serf or an older serfd, which only answers serfctl status there"),
)


def cluster_faults(status: Mapping[str, Any]) -> list[str]:
    """Return the reasons for the exit status 1, each with its count."""
    errors = sum(each["severity"] == "error" for each in status["problems"])
    return _counted({"error(s)": errors, "silent member(s)": len(status["silent"])})


def cluster_text(status: Mapping[str, Any]) -> str:
    """Format the state of the whole cluster."""
    asked = status["answered"] + len(status["silent"]) + len(status["older"])
    rows = [("Cluster:", f"{_summary(status)}; {status['answered']} of {asked} members answered")]
    for each in status["problems"]:
        heading = "Error:" if each["severity"] == "error" else "Warning:"
        where = " or ".join(each["nodes"]) or (
            "each" if each["members"][1:] else each["members"][0]
        )
        rows.append((heading, f"{_names(each['members'])}: {each['cause']}"))
        rows.append(("", f"On {where}: {each['remedy']}"))
    for key, heading, meaning in _UNHEARD:
        if status[key]:
            rows.append((heading, f"{_names(status[key])}: {meaning}"))
    for member, count in status["omitted"].items():
        rows.append(("Not shown:", f"{member}: {count} more; see serfctl status there"))
    rows += [("Maintenance:", _maintenance_text(each)) for each in status["maintenance"]]
    rows += [("Deploy:", _deploy_text(each)) for each in status["deploys"]]
    escaped = [(heading, escape_line(text)) for heading, text in rows]
    return columns(escaped + health_rows(status["services"]))


def _summary(status: Mapping[str, Any]) -> str:
    warnings = sum(each["severity"] != "error" for each in status["problems"])
    critical = sum(len(each["critical"]) for each in status["services"].values())
    others = {
        "warning(s)": warnings,
        "failed member(s)": len(status["failed"]),
        "critical instance(s)": critical,
    }
    return ", ".join(cluster_faults(status) + _counted(others)) or "no problems"


def _counted(counts: Mapping[str, int]) -> list[str]:
    return [f"{count} {what}" for what, count in counts.items() if count]


def _names(names: Sequence[str]) -> str:
    return some_names(names, NAMES_SHOWN)


def _maintenance_text(entry: Mapping[str, Any]) -> str:
    what = _names(entry["members"])
    if entry["name"]:
        what = f"{entry['name']} on {what}"
    if not entry["author"]:
        return f"{what}: author and reason are only known there"
    by = entry["by"] or _AUTHORS.get(entry["author"], entry["author"])
    until = ""
    if entry["is_ending"]:
        until = ", until the checks pass"
    elif entry["author"] == "shutdown":
        until = ", until serfd restarts"
    return f"{what}, by {by}{until}: {entry['reason'] or 'no reason given'}"


def _deploy_text(deploy: Mapping[str, Any]) -> str:
    members: dict[str, list[str]] = {}
    for member, step in deploy["steps"].items():
        members.setdefault(step, []).append(member)
    steps = "; ".join(f"{step} on {_names(names)}" for step, names in members.items())
    return f"job {deploy['job']}, run {deploy['run']}: {steps}"
