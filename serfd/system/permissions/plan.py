"""Decides how this machine grants each permission, and which of them amount to root.

It serves `serfctl permissions`. "The unit" is serfd's systemd unit, which sandboxes the daemon. A
permission *amounts to root* if serfd's user could become root with it. An `Obstacle` stands for a
need that cannot be granted, and has advice for the operator.
"""

import grp
import os
import shlex
import stat
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field

from serfd.base.errors import ConfigError
from serfd.system.permissions.kinds import (
    STATE_DIR,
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
    Unknown,
)
from serfd.system.permissions.machine import LOCAL_AUTHORITY, Machine
from serfd.system.permissions.needs import Reasons

PODMAN = Engine("/run/podman/podman.sock")
DOCKER = Engine("/run/docker.sock")

_OWN = (STATE_DIR, "/run/serfd")
"""The directories to which the unit lets serfd write already."""
_HIDDEN = ("/tmp", "/var/tmp", "/dev", "/proc", "/sys")
"""The directories that serfd's systemd unit hides, or replaces with private ones."""
_HOMES = ("/home", "/root", "/run/user")
"""The users' own directories, which the unit keeps read-only. Most are closed to other users."""
_SHARED = (
    "/", "/etc", "/etc/default", "/etc/serfd", "/opt", "/srv", "/usr", "/usr/local",
    "/usr/local/etc", "/var", "/var/cache", "/var/lib", "/var/log", "/var/spool", "/mnt",
)  # fmt: skip
"""The directories that are never given to serfd's user, because they have the files of many
programs, or serfd's settings."""
_RUN_BY_ROOT = (
    "/etc/haproxy", "/etc/nginx", "/etc/keepalived", "/etc/apache2", "/etc/dnsmasq.d",
    "/etc/systemd", "/etc/cron.d", "/etc/crontab", "/etc/sudoers.d", "/etc/polkit-1", "/etc/passwd",
    "/etc/shadow", "/usr/bin", "/usr/sbin", "/usr/lib", "/usr/local/bin", "/usr/local/sbin",
    "/usr/libexec", "/usr/local/lib", "/bin", "/sbin", "/lib", "/boot", "/var/spool/cron",
    "/var/lib/dpkg", "/opt/serfd/bin", "/opt/serfd/lib", "/opt/serfd/pyvenv.cfg",
)  # fmt: skip
"""The paths from which root runs code. Whoever owns a directory above one can replace it."""
_ROOT_GROUPS = ("root", "docker", "lxd", "incus-admin", "libvirt", "disk", "shadow")
_ROOT_CAPABILITIES = (
    "CAP_CHOWN", "CAP_DAC_OVERRIDE", "CAP_DAC_READ_SEARCH", "CAP_FOWNER", "CAP_MKNOD",
    "CAP_SETFCAP", "CAP_SETGID", "CAP_SETUID", "CAP_SYS_ADMIN", "CAP_SYS_MODULE", "CAP_SYS_PTRACE",
    "CAP_SYS_RAWIO",
)  # fmt: skip


@dataclass
class Plan:
    """The permissions as this machine grants them, with real paths and the main names of units."""

    granted: dict[Permission, list[str]] = field(default_factory=dict)
    """Each permission or obstacle, with the reasons why it is needed."""
    owned: list[Path] = field(default_factory=list)
    """The files and directories that must belong to serfd's user, each after its directory."""
    as_root: list[str] = field(default_factory=list)
    """A sentence for each permission that amounts to root."""
    unknown: dict[str, list[str]] = field(default_factory=dict)
    """The programs whose needs are not known, each with the reasons why it is run."""
    unread_rules: str = ""
    """Why this machine's polkit will not grant the verbs for units; empty if it will."""
    only_for_root: list[str] = field(default_factory=list)
    """The files and directories that the daemon must read, and cannot."""


def make_plan(
    needed: Reasons, machine: Machine, config_dir: str, code_dirs: Sequence[str] = ()
) -> Plan:
    """Return how to grant what the configuration in `config_dir` needs. Raises ConfigError.

    `code_dirs` are the directories of serfd's code and plugins, which root runs with `serfctl`.
    """
    plan = Plan()
    config_dir = machine.resolved(config_dir)
    for need, reasons in needed.items():
        if isinstance(need, Unknown):
            granted = _for_program(need.name, machine)
            if not granted:
                plan.unknown[need.name] = list(dict.fromkeys(reasons))
        elif isinstance(need, Path):
            granted, owned = _for_path(need, machine, (*_SHARED, config_dir))
            plan.owned += [path for path in owned if path not in plan.owned]
        elif isinstance(need, Engine):
            granted = _for_engine(need, machine)
        # A `UnitVerb` is a call of `systemctl`, such as `reload` of a unit. Its `name` consists of
        # literal texts and patterns. A wholly literal name may be an alias, so it is resolved.
        elif isinstance(need, UnitVerb) and isinstance(need.name[0], str) and len(need.name) == 1:
            granted = [UnitVerb(need.verb, (machine.main_name(need.name[0]),))]
        elif need == Group(machine.user):
            granted = []
        else:
            granted = [need]
        for permission in granted:
            plan.granted[permission] = list(
                dict.fromkeys([*plan.granted.get(permission, ()), *reasons])
            )
    run_by_root = (*_RUN_BY_ROOT, *code_dirs)
    for permission in plan.granted:
        if why := _why_root(permission, machine, run_by_root, config_dir):
            plan.as_root.append(why)
    if any(isinstance(permission, UnitVerb) for permission in plan.granted):
        plan.unread_rules = _why_rules_are_unread(machine)
    return plan


def is_hidden(path: str) -> bool:
    """Whether serfd's unit hides this absolute, normalized path from the daemon."""
    return _is_within(path, _HIDDEN)


def is_in_home(path: str) -> bool:
    """Whether this absolute, normalized path is in a user's own directory."""
    return _is_within(path, _HOMES)


def why_out_of_reach(path: str, machine: Machine) -> str:
    """Return what keeps the service from a normalized path; empty if nothing is known to."""
    if is_hidden(path):
        return f"the unit hides {path}"
    if is_in_home(path) and (closed := machine.first_closed(path)):
        return f"{closed} is closed to the user {machine.user}"
    return ""


def _why_rules_are_unread(machine: Machine) -> str:
    version = machine.polkit_without_rules()
    return version and (
        f"polkit {version} reads no JavaScript rules, so serfd may control no unit: upgrade the "
        f"system, or allow the user {machine.user} org.freedesktop.systemd1.manage-units in a "
        f".pkla file in {LOCAL_AUTHORITY}/50-local.d, which holds for all units and amounts to root"
    )


def _for_path(
    need: Path, machine: Machine, shared: tuple[str, ...]
) -> tuple[list[Permission], list[Path]]:
    """Return what the unit must allow, and what serfd's user must own."""
    if _is_within(os.path.normpath(need.path), _OWN):
        return [], []
    path = machine.resolved(need.path)
    if _is_within(path, _OWN):
        return [], []
    to_own = [Path(path, is_directory=need.is_directory)]
    # Replacing a file by a rename needs write access to its directory. A shared one is not given.
    if not (need.is_directory or need.in_place or os.path.dirname(path) in shared):
        to_own.insert(0, Path(os.path.dirname(path), is_directory=True))
    if is_hidden(path):
        return [Obstacle(f"the unit hides {path}: choose another place")], []
    if is_in_home(path):
        return [Obstacle(f"the unit keeps {path} read-only: choose another place")], []
    if _is_within(path, ("/run",)):
        return [Obstacle(f"{path} is gone after a reboot: choose a place in /run/serfd")], []
    if path in shared:
        return [Obstacle(f"{path} has other files too: choose a directory of its own")], []
    if not (to_own[0].is_directory or machine.status(path)):
        return [Obstacle(f"{path} does not exist: create it, and repeat this command")], []
    account = machine.account()
    # Only what belongs to root, or to serfd's user already, is given to that user.
    takeable = (0, account.pw_uid) if account else (0,)
    taken: list[Path] = []
    obstacles = []
    for owned in to_own:
        status = machine.status(owned.path)
        if status and status.st_uid not in takeable:
            command = shlex.join(["setfacl", "-m", f"u:{machine.user}:rwX", owned.path])
            advice = f"{owned.path} stays with its owner: to allow writing, run `{command}`"
            advice += " (from the package acl)"
            obstacles.append(Obstacle(advice))
        else:
            taken.append(owned)
    # The unit need only allow the first path: it is the file's directory if there are two.
    return [to_own[0], *obstacles], taken


def _for_program(program: str, machine: Machine) -> list[Permission]:
    """Return an obstacle if the service cannot reach a program, or the file that it links to."""
    paths = [program]
    if os.path.isabs(program):
        with suppress(ConfigError):  # nothing is granted, so a user's link does no harm
            paths.append(machine.resolved(program))
    for path in paths:
        if why := why_out_of_reach(os.path.normpath(path), machine):
            return [Obstacle(f"{why}: choose another place")]
    return []


def _for_engine(need: Engine, machine: Machine) -> list[Permission]:
    """Return what gives access to a container engine's socket, or else an obstacle."""
    engine = Engine(machine.resolved(need.socket.replace("/var/run/", "/run/", 1)))
    if engine == PODMAN:
        return [engine]
    if why := why_out_of_reach(engine.socket, machine):
        return [Obstacle(f"{why}: choose another place")]
    status = machine.status(engine.socket)
    if status and status.st_gid and status.st_mode & stat.S_IWGRP:
        with suppress(KeyError):
            return [engine, Group(grp.getgrgid(status.st_gid).gr_name)]
    if engine == DOCKER:
        return [engine, Group("docker")]
    return [Obstacle(f"start the engine, and let a group other than root open {engine.socket}")]


def _why_root(
    permission: Permission, machine: Machine, run_by_root: tuple[str, ...], config_dir: str
) -> str:
    """Return why a permission amounts to root; nothing if it does not."""
    match permission:
        case Engine(socket):
            return f"whoever may open {socket} can start a privileged container"
        case Path(path) if _is_within(path, run_by_root) or any(
            _is_within(guarded, (path,)) for guarded in (*run_by_root, config_dir)
        ):
            return f"whoever may write {path} can make root run a program"
        case Path(path) if any(machine.status(f"{path}/{folder}") for folder in ("bin", "sbin")):
            return f"{path} does, if root runs one of the programs in it"
        case Path(path) if _is_within(path, ("/usr",)):
            return f"{path} does, if a program that runs as root loads files from it"
        case Path(path) if _is_within(path, ("/etc",)) and path != "/etc/hosts":
            return f"{path} does, if a program that runs as root takes commands from it"
        case Influence(path, user):
            return f"whoever may write {path} may control commands that run as {user}"
        case Group(name) if name in _ROOT_GROUPS:
            return f"the members of the group {name} can become root"
        case Capability(name) if name in _ROOT_CAPABILITIES:
            return f"a process with {name} can become root"
        case UnitVerb(verb, name) if _varies_before_instance(name):
            return f"a pattern before the `@` lets serfd {verb} any unit that matches"
        case Path() | Group() | Capability() | UnitVerb() | AddressFamily() | Obstacle():
            return ""


def _varies_before_instance(name: tuple[str | Pattern, ...]) -> bool:
    """Whether a pattern stands before any `@`, and so selects more than a template's instance."""
    return isinstance(name[0], Pattern) or (len(name) > 1 and "@" not in name[0])


def _is_within(path: str, folders: tuple[str, ...]) -> bool:
    return any(path == folder or path.startswith(f"{folder}/") for folder in folders)
