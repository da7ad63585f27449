"""Renders a `Plan` of permissions as files for systemd and polkit, and as a report.

It serves `serfctl permissions`. Names and reasons come from the configuration and from plugins, so
they are checked or escaped: none can become syntax in those files.
"""

import json
import shlex
from collections.abc import Iterable, Iterator

from serfd.base.text import escape_line
from serfd.system.permissions.kinds import (
    AddressFamily,
    Capability,
    Engine,
    Group,
    Influence,
    Obstacle,
    Path,
    Pattern,
    Permission,
    UnitVerb,
)
from serfd.system.permissions.machine import USER
from serfd.system.permissions.plan import DOCKER, PODMAN, Plan

HEADER = "Written by `serfctl permissions -install`, which replaces this file."
DROP_IN = "/etc/systemd/system/serfd.service.d/permissions.conf"
PODMAN_DROP_IN = "/etc/systemd/system/podman.socket.d/serfd-permissions.conf"
RULES = "/etc/polkit-1/rules.d/60-serfd-permissions.rules"

_RUN_AS = (
    "With run_as, a script, a job, or a generated file's check and reload run as another user and "
    "outside the unit: docs/operate/permissions.md"
)

_RULE = """\
polkit.addRule(function(action, subject) {{
    if (action.id != "org.freedesktop.systemd1.manage-units" || subject.user != {user})
        return polkit.Result.NOT_HANDLED;
    var verb = action.lookup("verb"), unit = action.lookup("unit") || "";
{matcher}{cases}}});
"""
_CASE = """\
    if (verb == {verb} && {is_unit})
        return polkit.Result.YES;
"""
# Each pattern sees only its own part of the name, so neither `|` nor `^` in it reaches further.
_MATCHER = """\
    function consistsOf(name, parts) {
        if (parts.length == 0)
            return name == "";
        for (var end = 0; end <= name.length; end++) {
            var head = name.slice(0, end), part = parts[0];
            var fits = typeof part == "string" ? head == part
                : /^[\\w:.-]*$/.test(head) && RegExp("^(?:" + part.pattern + ")$").test(head);
            if (fits && consistsOf(name.slice(end), parts.slice(1)))
                return true;
        }
        return false;
    }
"""


def files(plan: Plan, user: str) -> dict[str, str]:
    """Return the text of each file by its path; it is empty if the file is not needed."""
    bodies = {
        DROP_IN: _drop_in(plan),
        PODMAN_DROP_IN: _podman_drop_in(plan, user),
        RULES: _rules(plan, user),
    }
    return {
        path: body and f"{'//' if path == RULES else '#'} {HEADER}\n{body}"
        for path, body in bodies.items()
    }


def report(plan: Plan, user: str) -> str:
    """Return all that an installation would do."""
    owned = [f"{entry.path}{'/' if entry.is_directory else ''}" for entry in plan.owned]
    parts = [
        _section(path, text.splitlines()[1:]) for path, text in files(plan, user).items() if text
    ]
    return "".join([*parts, _section(f"To belong to the user {user}", owned)])


def warnings(plan: Plan) -> str:
    """Return what amounts to root, and what the operator must see to."""
    left = [
        f"{', and '.join(reasons)}, but {permission.advice}"
        for permission, reasons in plan.granted.items()
        if isinstance(permission, Obstacle)
    ]
    if any(isinstance(each, Obstacle) and each.is_of_command for each in plan.granted):
        left.append(_RUN_AS)
    for path in map(shlex.quote, plan.only_for_root):
        left.append(f"only root can read {path}: run `chgrp {USER} {path} && chmod g+rX {path}`")
    if plan.unread_rules:
        left.append(plan.unread_rules)
    return _section("This amounts to root", plan.as_root) + _section("Left to you", left)


def unknown_programs(plan: Plan, user: str) -> str:
    """Return the programs whose needs are not known, and which the operator must try."""
    lines = [f"{name}: {', and '.join(reasons)}" for name, reasons in plan.unknown.items()]
    title = f"Their needs are unknown; see that these work for the user {user}, under serfd's unit"
    if lines:
        lines.append(_RUN_AS)
        lines.append(
            "For any other that writes to a file, declare the path with needed_permissions."
        )
    return _section(title, lines)


def _section(title: str, lines: Iterable[str]) -> str:
    body = "".join(f"    {escape_line(line)}\n" for line in lines)
    return body and f"{title}:\n{body}\n"


def _drop_in(plan: Plan) -> str:
    """Return the drop-in for serfd's systemd unit; empty if none is needed."""
    unit = ""
    service = ""
    if any(isinstance(granted, UnitVerb) for granted in plan.granted):
        unit += "# polkit must be running when a shutdown begins: it cannot start then.\n"
        unit += "Wants=polkit.service\n"
    for engine, name in ((DOCKER, "docker.socket"), (PODMAN, "podman.socket")):
        if engine in plan.granted:
            unit += f"{_comments('#', plan.granted[engine])}Wants={name}\nAfter={name}\n"
    for permission, reasons in plan.granted.items():
        if lines := "".join(f"{line}\n" for line in _service_settings(permission)):
            service += _comments("#", reasons) + lines
    return (unit and f"[Unit]\n{unit}") + (service and f"[Service]\n{service}")


def _service_settings(permission: Permission) -> Iterator[str]:
    match permission:
        case Path(path):
            word = path.replace("\\", "\\\\").replace('"', '\\"').replace("%", "%%")
            # With the dash, serfd starts even if the path has been removed.
            yield f'ReadWritePaths="-{word}"'
        case Capability(name):
            yield f"AmbientCapabilities={name}"
            yield f"CapabilityBoundingSet={name}"
        case AddressFamily(name):
            yield f"RestrictAddressFamilies={name}"
        case Group(name):
            yield f"SupplementaryGroups={name}"
        case Engine() | UnitVerb() | Obstacle() | Influence():
            pass


def _podman_drop_in(plan: Plan, user: str) -> str:
    if PODMAN not in plan.granted:
        return ""
    reasons = _comments("#", plan.granted[PODMAN])
    return f"[Socket]\n{reasons}SocketGroup={user}\nExecStartPost=chmod 711 /run/podman\n"


def _rules(plan: Plan, user: str) -> str:
    """Return the polkit rule, in JavaScript, for the units that serfd may control; or nothing."""
    cases = ""
    matcher = ""
    for permission, reasons in plan.granted.items():
        if not isinstance(permission, UnitVerb):
            continue
        parts = [
            {"pattern": part.pattern} if isinstance(part, Pattern) else part
            for part in permission.name
        ]
        if len(parts) == 1 and isinstance(parts[0], str):
            is_unit = f"unit == {json.dumps(parts[0])}"
        else:
            is_unit = f"consistsOf(unit, {json.dumps(parts)})"
            matcher = _MATCHER
        cases += _comments("    //", reasons)
        cases += _CASE.format(verb=json.dumps(permission.verb), is_unit=is_unit)
    return cases and _RULE.format(user=json.dumps(user), matcher=matcher, cases=cases)


def _comments(mark: str, reasons: Iterable[str]) -> str:
    # The full stop keeps a backslash from continuing the line.
    return "".join(f"{mark} {escape_line(reason)}.\n" for reason in reasons)
