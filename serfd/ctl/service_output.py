"""What `serfctl status` and `top` say about maintenance and the health of services.

A withdrawal is one order for maintenance: of an instance, of a service on this node, or, if it
names neither, of the whole node. `status` is what `serfctl status` prints as JSON.
"""

from __future__ import annotations

lazy from collections.abc import Mapping, Sequence
lazy from typing import Any

from serfd.base.text import escape_line, some_names
from serfd.client.errors import Refused
from serfd.ctl.output import member_name
lazy from serfd.client.connection import Connection

SERVICES_SHOWN = 10
"""Services, and instances in maintenance on this node, that get a row each."""

_HEALTHS = ("passing", "warning", "critical", "maint")


def instances_of(client: Connection, stats: Mapping[str, Mapping[str, str]]) -> Any:
    """Return all instances; none for Serf, or if they are too many."""
    if "trust" not in stats["serf"]:  # only agents that know `services` have this key
        return []
    try:
        return client.services(stale=True)
    except Refused:
        return []


def services_of(
    instances: Sequence[Mapping[str, Any]], expected: Mapping[str, int] = {}
) -> dict[str, dict[str, Any]]:
    """Return for each service how many instances pass, and the others by their health.

    `expected` says how many instances each service should have. If fewer are listed, the service
    gets that number under the key `expected`.
    """
    found: dict[str, dict[str, Any]] = {}
    for instance in instances:
        name = instance["Name"].lower()
        service = found.setdefault(name, {"passing": 0, "warning": [], "critical": [], "maint": []})
        if instance["Health"] == "passing":
            service["passing"] += 1
        else:
            service[instance["Health"]].append({"node": instance["Node"], "id": instance["ID"]})
    for name, service in found.items():
        if expected.get(name, 0) > _counts(service)[1]:
            service["expected"] = expected[name]
    return dict(sorted(found.items()))


def maintenance_of(
    members: Sequence[Mapping[str, Any]], report: Mapping[str, Any]
) -> dict[str, Any]:
    """Return what is in maintenance, for the key `maintenance` of the status.

    `nodes` has the members that are wholly in maintenance. `here` has this node's reasons by
    instance, with an empty id for the node itself, and `withdrawals` has its orders, if any.
    """
    reasons = report.get("Maintenance", {})
    nodes = [
        member_name(member)
        for member in members
        if member["Status"] != "left" and (member.get("Tags") or {}).get("health") == "maint"
    ]
    here = [{"id": instance, "reason": reason} for instance, reason in sorted(reasons.items())]
    withdrawals = [
        {"instance": "", "service": "", "reason": "", **withdrawal}
        for withdrawal in report.get("Withdrawals", ())
    ]
    found = {"nodes": sorted(nodes), "here": here}
    return {**found, "withdrawals": withdrawals} if withdrawals else found


def unwell_instances(instances: Sequence[Mapping[str, Any]]) -> dict[str, str]:
    """Return for each member with an instance that does not pass the worst one: `web:critical`."""
    unwell = [instance for instance in instances if instance["Health"] != "passing"]
    unwell.sort(key=lambda instance: _HEALTHS.index(instance["Health"]))
    return {instance["Node"]: f"{instance['ID']}:{instance['Health']}" for instance in unwell}


def is_unwell(service: Mapping[str, Any]) -> bool:
    """Whether a service of `services_of` has an instance that does not pass."""
    return any(service[health] for health in _HEALTHS[1:])


def service_rows(status: Mapping[str, Any]) -> list[tuple[str, str]]:
    """Return the rows about maintenance, and one for each service, the least healthy first."""
    maintenance = status["maintenance"]
    withdrawals = maintenance.get("withdrawals", ())
    here = [_withdrawal_text(withdrawal) for withdrawal in withdrawals]
    is_node_in_maintenance = any(not entry["id"] for entry in maintenance["here"])
    has_node = any(
        not (withdrawal["instance"] or withdrawal["service"]) for withdrawal in withdrawals
    )
    if is_node_in_maintenance and not has_node:  # the tag `health` was set by hand
        here.append("this node: no reason given")
    # If this node has a row with its reason, the list of nodes in maintenance leaves it out.
    explained = [status["node"]] if is_node_in_maintenance else []
    nodes = [name for name in maintenance["nodes"] if name not in explained]
    rows = _rows_under_heading("Maintenance:", [some_names(nodes), *here] if nodes else here)
    return rows + health_rows(status["services"])


def health_rows(services: Mapping[str, Mapping[str, Any]]) -> list[tuple[str, str]]:
    """Return a row for each service, the least healthy first."""
    ordered = sorted(services.items(), key=lambda pair: _healthy_share(pair[1]))
    return _rows_under_heading("Services:", [_service_text(*pair) for pair in ordered])


def _counts(service: Mapping[str, Any]) -> tuple[int, int]:
    """Return how many instances of a service are healthy, and how many there should be."""
    healthy = service["passing"] + len(service["warning"])
    listed = healthy + len(service["critical"]) + len(service["maint"])
    return healthy, service.get("expected", listed)


def _withdrawal_text(withdrawal: Mapping[str, Any]) -> str:
    what = f"service {withdrawal['service']}" if withdrawal["service"] else withdrawal["instance"]
    where = f"{what} on this node" if what else "this node"
    if returned_instances := withdrawal.get("returned"):
        where += f", except {', '.join(returned_instances)}"
    if by := withdrawal.get("by"):
        where += f", by {by}"
    if withdrawal.get("is_ending"):
        where += ", until the checks pass"
    return f"{where}: {withdrawal['reason'] or 'no reason given'}"


def _healthy_share(service: Mapping[str, Any]) -> tuple[float, int]:
    """A sort key: the smallest share of healthy instances first, then the most warnings."""
    healthy, total = _counts(service)
    return healthy / total, -len(service["warning"])


def _service_text(name: str, service: Mapping[str, Any]) -> str:
    healthy, total = _counts(service)
    parts = [f"{name}: {healthy} of {total} healthy"]
    for health in _HEALTHS[1:]:
        places = [
            instance["node"]
            if instance["id"].lower() == name
            else f"{instance['id']} on {instance['node']}"
            for instance in service[health]
        ]
        if places:
            parts.append(f"{health}: {some_names(places)}")
    return "; ".join(parts)


def _rows_under_heading(heading: str, lines: Sequence[str]) -> list[tuple[str, str]]:
    """Return at most `SERVICES_SHOWN` lines as rows, the first with `heading`; count the rest."""
    shown = [escape_line(line) for line in lines[:SERVICES_SHOWN]]
    if len(lines) > SERVICES_SHOWN:
        shown.append(f"and {len(lines) - SERVICES_SHOWN} more")
    return [("" if number else heading, line) for number, line in enumerate(shown)]
