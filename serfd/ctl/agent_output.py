"""What `serfctl info`, `status`, `plugins` and `reload` print (spec/cli 2).

`status` is the result of `status_of`.
"""

from __future__ import annotations

lazy from collections.abc import Mapping, Sequence
lazy from typing import Any

from serfd.base.text import escape_line
from serfd.ctl.output import address_text, columns, json_text, lines_text, member_name
from serfd.ctl.service_output import is_unwell, maintenance_of, service_rows, services_of
lazy from serfd.client.connection import Connection

HEALTH_SCORE_FINE = 2
"""The highest score of a healthy agent: other members that fail raise it for a moment."""
FAILED_SHOWN = 10
"""Failed members that `status` lists."""


def info_text(stats: Mapping[str, Mapping[str, str]]) -> str:
    """Format the sections and their values, sorted (spec/cli 2)."""
    found = []
    for section, values in sorted(stats.items()):
        found.append(f"{escape_line(section)}:")
        found += [
            f"\t{escape_line(key)} = {escape_line(value)}" for key, value in sorted(values.items())
        ]
    return "\n".join(found).strip() + "\n"


def info_json(stats: Mapping[str, Mapping[str, str]]) -> str:
    """Format the sections as JSON (spec/cli 2)."""
    return json_text({name: dict(sorted(values.items())) for name, values in sorted(stats.items())})


def report_of(client: Connection, stats: Mapping[str, Mapping[str, str]]) -> Any:
    """Return the agent's reply to `problems`; empty for Serf."""
    # Only agents that know this command have the key `trust`.
    return client.call("problems") if "trust" in stats["serf"] else {}


def status_of(
    stats: Mapping[str, Mapping[str, str]],
    members: Sequence[Mapping[str, Any]],
    report: Mapping[str, Any] = {},
    instances: Sequence[Mapping[str, Any]] = (),
) -> dict[str, Any]:
    """Return the agent's state, as `status` prints it in JSON."""
    agent = stats["agent"]
    serf = stats["serf"]
    own = agent["name"]
    counts = dict.fromkeys(("alive", "leaving", "left", "failed"), 0)
    for member in members:
        counts[member["Status"]] = counts.get(member["Status"], 0) + 1
    here = next((member for member in members if member_name(member) == own), {})
    failed = sorted((m for m in members if m["Status"] == "failed"), key=member_name)
    status = {
        "node": own,
        "addr": address_text(here),
        "version": agent.get("version", ""),
        "started": agent.get("started", ""),
        "problems": [],
        "members": counts,
        "encrypted": serf.get("encrypted") == "true",
        "health_score": int(serf.get("health_score") or 0),
        "queues": {
            name: int(serf.get(f"{name}_queue") or 0) for name in ("intent", "event", "query")
        },
        "undecryptable_streams": int(serf.get("undecryptable_streams") or 0),
        "failed": [
            {"name": member_name(member), "addr": address_text(member)} for member in failed
        ],
        "maintenance": maintenance_of(members, report),
        "services": services_of(instances, report.get("Expected", {})),
    }
    status |= {key: value for key, value in serf.items() if key.startswith("fail_after")}
    if serf.get("holding_back") == "true":
        status["holding_back"] = True
    findings = report.get("Problems")
    if findings is None:
        status["problems"] = _inferred_problems(status, here)
    else:
        status["problems"] = [
            finding["cause"] for finding in findings if finding["severity"] == "error"
        ]
        status["findings"] = findings
    return status


def _inferred_problems(status: Mapping[str, Any], own_member: Mapping[str, Any]) -> list[str]:
    """Deduce the errors of a Serf agent, which lacks the command `problems`."""
    problems = []
    members = status["members"]
    score = status["health_score"]
    alone = members["alive"] + members["leaving"] < 2
    if own_member.get("Status") != "alive":
        problems.append(f"it is {own_member.get('Status') or 'not a member'}")
    elif alone and members["failed"]:
        problems.append(f"isolated, no other member is alive: {members['failed']} failed")
    if score > HEALTH_SCORE_FINE and not alone:
        problems.append(f"health score {score}: it is slow, or its network loses packets")
    return problems


def problem_rows(findings: Sequence[Mapping[str, Any]]) -> list[tuple[str, str]]:
    """Return two rows for each problem: its cause, and where to do what."""
    rows = []
    for finding in findings:
        remedy = f"On {' or '.join(finding['nodes'])}: {finding['remedy']}"
        heading = "Error:" if finding["severity"] == "error" else "Warning:"
        rows += [(heading, finding["cause"]), ("", remedy)]
    return rows


def status_text(status: Mapping[str, Any], *, at_terminal: bool = False) -> str:
    """Format the agent's state for one screen."""
    rows = status_rows(status, at_terminal=at_terminal)
    rows += service_rows(status) + problem_rows(status.get("findings", ()))
    failed = status["failed"]
    for member in failed[:FAILED_SHOWN]:
        rows.append(("Failed:", f"{member['name']} at {member['addr']}"))
    if len(failed) > FAILED_SHOWN:
        rows.append(("", f"and {len(failed) - FAILED_SHOWN} more"))
    return columns(rows)


def status_rows(status: Mapping[str, Any], *, at_terminal: bool) -> list[tuple[str, str]]:
    """Return the agent's state as headings and values, without the failed members."""
    counts = ", ".join([f"{count} {name}" for name, count in status["members"].items() if count])
    queues = ", ".join([f"{count} {name}" for name, count in status["queues"].items()])
    warnings = len(status.get("findings", ()))
    fine = f"working, with {warnings} warning(s)" if warnings else "healthy"
    # Scripts compare this line, so only people get the addition.
    if at_terminal and (status["failed"] or any(map(is_unwell, status["services"].values()))):
        fine += " (this node only; see serfctl status -all)"
    rows = [
        ("Agent:", f"{status['node']} at {status['addr']}"),
        ("State:", "; ".join(status["problems"]) or fine),
        ("Members:", counts),
        ("Encrypted:", "yes" if status["encrypted"] else "no"),
        ("Health score:", f"{status['health_score']} (0 is best, higher is worse)"),
        ("Queues:", queues),
    ]
    if status["version"]:
        rows.insert(1, ("Version:", f"{status['version']}, since {_time(status['started'])}"))
    if "fail_after" in status and not status.get("fail_after_fallback"):
        how = f"{status['fail_after']}, watched by {status.get('fail_after_watchers')}"
        rows.append(("Fail after:", how))
    if status.get("holding_back"):
        how = "short of CPU time, so it sends less and may notice failures late"
        rows.append(("Holding back:", how))
    return rows


def _time(started: str) -> str:
    """`2026-11-30T18:00:00Z` → `2026-11-30 18:00:00 UTC`."""
    return started.replace("T", " ").replace("Z", " UTC")


def plugins_text(plugins: Sequence[Mapping[str, Any]]) -> str:
    """Format a heading and a line per plugin, then the last error of each that has one."""
    numbers = ("Calls", "Errors", "Timeouts", "Lost", "Waiting")
    rows = [("NAME", "STATE", *map(str.upper, numbers), "SOURCE")]
    errors = []
    for plugin in plugins:
        name = escape_line(plugin["Name"])
        state = plugin["State"]
        shown = state + (", durable" if plugin["Durable"] else "")
        if plugin.get("Once"):
            shown += ", once"
        source = plugin["Source"]
        if plugin.get("Pid"):  # last, so that it moves no column
            source += f", pid {plugin['Pid']}"
        rows.append((name, shown, *(str(plugin[n]) for n in numbers), source))
        if plugin.get("Stalls"):
            errors.append(
                f"{name} blocked the daemon (stalls: {plugin['Stalls']}), last in "
                f"{escape_line(plugin['StalledHook'])}: if the plugin is your own, set "
                "own_process = true in its table\n"
            )
        if plugin.get("Restarts"):
            errors.append(
                f"{name} lost its process (restarts: {plugin['Restarts']}, events set aside: "
                f"{plugin['SetAside']}): the log has its stack\n"
            )
        if plugin["LastError"]:
            # The error may be long past; the state says whether it persists.
            errors.append(
                f"{name} is {state}; its last error: {escape_line(plugin['LastError'])}\n"
            )
    return columns(rows) + "".join(errors)


def hooks_text(plugins: Sequence[Mapping[str, Any]]) -> str:
    """Format a line for each plugin whose hooks the agent names."""
    lines = [
        f"Hooks of {plugin['Name']}: {', '.join(plugin['Hooks'])}"
        for plugin in plugins
        if "Hooks" in plugin
    ]
    return lines_text(lines)


def changes_text(changes: Sequence[Mapping[str, Any]]) -> str:
    """Format what a reload has done with each plugin, and the warnings about it."""
    lines = []
    for change in changes:
        hooks = f" (hooks: {', '.join(change['Hooks']) or 'none'})"
        if not change["Hooks"] and change.get("KeepsInStep"):
            hooks = " (uses keep_in_step)"
        lines.append(
            f"Plugin {change['Name']}: {change['Change']}"
            f"{'' if change['Change'] == 'removed' else hooks}"
        )
        lines += [f"  Warning for {change['Name']}: {warning}" for warning in change["Warnings"]]
    return lines_text(lines)
