"""Finds out whether a command did nothing, or something other than what a person has asked for.

Each public function returns one line, or an empty string if there is nothing to say. Commands call
them through `invocation.find_notice`, so that scripts neither import this module nor cause its
requests.
"""

from __future__ import annotations

import re
from fnmatch import fnmatchcase
from itertools import pairwise
from shlex import quote
lazy from collections.abc import Collection, Iterable, Mapping, Sequence
lazy from typing import Any

from serfd.base.address import is_port, split_address
from serfd.base.text import nearest, some_names
from serfd.ctl.dead_hosts import members_with_dead
from serfd.ctl.output import address_text, member_name
lazy from serfd.client.connection import Connection
lazy from serfd.config.options import Parsed

_STATUSES = ("alive", "leaving", "left", "failed")
_TAG_LIFETIMES = {
    "restart": "this lasts until serfd restarts; to keep a tag, write it in [tags]",
    "reboot": "this lasts until the host reboots; to keep a tag, write it in [tags]",
    "never": "the tags_file keeps this, also across a reboot",
}
"""By the agent's `changed_tags_end`."""


def mistaken_filter(client: Connection, status: str, name: str) -> str:
    """Explain an empty list of members, if the cause is an impossible status or a wildcard."""
    if status and _matches_none(status, _STATUSES):
        return f"-status {quote(status)} can match nothing; the statuses are {', '.join(_STATUSES)}"
    names = _members(client) if "*" in name else {}
    if any(fnmatchcase(known, name) for known in names) and _matches_none(name, names):
        return f"-name takes a regular expression: try {quote(name.replace('*', '.*'))}"
    return ""


def detached_port(addresses: Sequence[str]) -> str:
    """Say so if a join got `HOST PORT` as two addresses, where `HOST:PORT` was meant."""
    for host, port in pairwise(addresses):
        if is_port(port):
            is_bare_ipv6 = host.count(":") > 1 and not host.startswith("[")
            whole = f"[{host}]:{port}" if is_bare_ipv6 else f"{host}:{port}"
            return f"{port} was taken for another host; for that port, join {whole}"
    return ""


def fruitless_join(client: Connection, addresses: Sequence[str]) -> str:
    """After a successful join, say so if it has not made the agent a member that others reach."""
    if notice := detached_port(addresses):
        return notice
    members = _members(client)
    name = _own_name(client)
    own = members.pop(name)
    ip, port = split_address(address_text(own), default_port=0, key="address")
    targets = {split_address(address, default_port=port, key="address") for address in addresses}
    # For an agent at 127.0.0.2, localhost is another agent on the same machine.
    has_own_loopback = ip.startswith("127.") and ip != "127.0.0.1"
    hosts = [ip] if has_own_loopback else [ip, "localhost", "127.0.0.1", "::1"]
    if targets <= {(host, port) for host in hosts}:
        return f"{name} has only contacted itself: join the address of another member"
    if others := [
        address_text(member) for member in members.values() if member["Status"] == "alive"
    ]:
        if all(address.startswith(("127.", "[::1]")) for address in others):
            return ""
        if client.stats().get("runtime", {}).get("version", "").startswith("go"):
            return ""  # Serf lacks the request below, and would log it as an error
        found = (
            problem
            for problem in client.call("problems")["Problems"]
            if problem["kind"] == "loopback"
        )
        return next((f"{problem['cause']}; {problem['remedy']}" for problem in found), "")
    return (
        f"{name} is still alone. If the other agent is also called {name}, change its node_name "
        "and restart it; if the address leads to this agent, join another one"
    )


def unknown_member(client: Connection, name: str) -> str:
    """Say so if no member has this name."""
    members = _known_members(client)
    return "" if name in members else _no_such("member", name, members)


def absent_member(client: Connection, names: Iterable[str]) -> str:
    """Name the first of these members that is unknown or not alive."""
    members = _known_members(client)
    for name in names:
        if name not in members:
            return _no_such("member", name, members)
        if members[name]["Status"] != "alive":
            return f"{name} is not alive: its status is {members[name]['Status']}"
    return ""


def not_failed(client: Connection, given: Parsed) -> str:
    """Before `force-leave`, say so if it is given an address, or a member that has not failed."""
    (name,) = given.arguments
    members = _known_members(client)
    if name not in members:
        there = [
            known for known in members if f"{address_text(members[known])}:".startswith(f"{name}:")
        ]
        return f"pass the name of the member at that address: {some_names(there)}" if there else ""
    status = members[name]["Status"]
    if status == "alive":
        return f"{name} was alive, and rejoins if it still runs; to stop it: serfctl leave, there"
    if status == "left" and not given.flag("prune"):
        return f"{name} had already left; -prune removes it from the list"
    return ""


def absent_tag(client: Connection, deleted: Iterable[str]) -> str:
    """Before `tags -delete`, name the first of these tags that the agent does not have."""
    stats = client.stats()
    tags = (stats["tags"] or {}) | stats.get("dropped_tags", {})
    return next((_no_such("tag", key, tags) for key in deleted if key not in tags), "")


def tag_lifetime(client: Connection) -> str:
    """After `tags -set`, say how long that lasts, if the agent tells."""
    return _TAG_LIFETIMES.get(client.stats()["agent"].get("changed_tags_end", ""), "")


def absent_key(client: Connection, key: str) -> str:
    """Before `keys -remove`, say so if no member has the key."""
    listed = client.call("list-keys")
    if key in listed["Keys"] or listed["Messages"]:  # a member may report that its list was cut
        return ""
    return "no member had this key, so nothing was removed; see serfctl keys -list"


def other_maintenance(client: Connection, node: str, service: str) -> str:
    """Before `maint -disable`, say so if that will put nothing back into service."""
    node = node or _own_name(client)
    if _members(client)[node]["Tags"].get("health") == "maint":
        return f"all of {node} is still in maintenance: repeat without -service" if service else ""
    # With `stale`, the agent answers even if it distrusts its list of members.
    instances = [instance for instance in client.services(stale=True) if instance["Node"] == node]
    withdrawn = [instance["ID"] for instance in instances if instance["Health"] == "maint"]
    named = {
        instance["ID"]
        for instance in instances
        if service.lower() in (instance["ID"].lower(), instance["Name"].lower())
    }
    # A service can be in maintenance while it has no instance.
    if service and (not named or named.intersection(withdrawn)):
        return ""
    others = f"; pass -service to end that of {some_names(withdrawn)}" if withdrawn else ""
    return f"{service or node} was not in maintenance{others}"


def unloaded_plugins(client: Connection, running: Iterable[Mapping[str, Any]]) -> str:
    """Name the plugins that serfd could not load, and those whose new file is faulty.

    The list of `running` plugins does not show that: it lacks them, or has their earlier version.
    """
    problems = client.call("problems")["Problems"]
    faulty = {
        problem["subject"]
        for problem in problems
        if problem["kind"] == "plugin" and problem["is_outage"]
    }
    names = sorted(faulty - {plugin["Name"] for plugin in running})
    parts = [f"serfd could not load {', '.join(names)}"] if names else []
    headings = (
        problem["cause"].partition(":")[0] for problem in problems if problem["kind"] == "plugin"
    )
    parts += [heading for heading in headings if re.fullmatch("drop-in .* is faulty", heading)]
    return "; ".join([*parts, "serfctl status says why"]) if parts else ""


def _members(client: Connection) -> dict[str, dict[str, Any]]:
    return {member_name(member): member for member in client.members()}


def _known_members(client: Connection) -> dict[str, dict[str, Any]]:
    """Return `_members`, and the dead hosts that a restart or a reap has taken off that list."""
    return {member_name(member): member for member in members_with_dead(client, with_reaped=True)}


def _own_name(client: Connection) -> str:
    return client.stats()["agent"]["name"]


def _no_such(kind: str, name: str, known: Collection[str]) -> str:
    near = nearest(name, known)
    return f"there is no {kind} {name!r}" + (f"; did you mean {near!r}?" if near else "")


def _matches_none(pattern: str, values: Iterable[str]) -> bool:
    """Whether an agent's filter matches no value; False for syntax that only Go understands."""
    try:
        return "[:" not in pattern and not any(re.search(f"^{pattern}$", value) for value in values)
    except re.error:
        return False
