"""Carries out a plan: writes the files for systemd and polkit, and gives paths to serfd's user.

This is `serfctl permissions -install`. The `Plan` lists what the configuration needs beyond serfd's
sandboxed systemd unit, and the `Machine` gives access to this host's files and users.
"""

import os
import pwd
import stat
from pathlib import Path as File

from serfd.base.errors import ConfigError
from serfd.system.permissions import texts
from serfd.system.permissions.kinds import Group, Path
from serfd.system.permissions.machine import Machine
from serfd.system.permissions.plan import Plan
from serfd.system.storage import atomic_file


def install(plan: Plan, machine: Machine) -> dict[str, str]:
    """Make the machine grant a plan, and no longer what the files of an earlier one granted.

    Returns the paths that have changed, each with what happened to it. Raises ConfigError before
    anything has changed, and OSError.
    """
    files = texts.files(plan, machine.user)
    present = {path: _own_text(path, machine) for path in files}
    account = _checked_account(plan, machine, needs_polkit=bool(files[texts.RULES]))
    changes = {}
    umask = os.umask(0o022)
    try:
        for owned in plan.owned:
            if _give(owned, account, machine):
                changes[owned.path] = f"now belongs to {machine.user}"
        for path, text in files.items():
            if text != present[path]:
                _write(machine.at(path), text)
                changes[path] = "written" if text else "removed"
    finally:
        os.umask(umask)
    return changes


def _own_text(path: str, machine: Machine) -> str:
    """Return what an earlier installation has written there. Raises ConfigError for other text."""
    try:
        text = File(machine.at(path)).read_text(encoding="utf-8", errors="replace")
    except FileNotFoundError:
        return ""
    if text and texts.HEADER not in text.partition("\n")[0]:
        raise ConfigError(f"{path} was not written by this command; give it another name")
    return text


def _checked_account(plan: Plan, machine: Machine, *, needs_polkit: bool) -> pwd.struct_passwd:
    """Return serfd's user. Raises ConfigError if the machine lacks something that is needed."""
    account = machine.account()
    if account is None:
        raise ConfigError(f"There is no user {machine.user}: install serfd as a service first")
    if needs_polkit and not machine.has_unit("polkit.service"):
        raise ConfigError("serfd needs polkit to control units: apt-get install polkitd")
    for permission, reasons in plan.granted.items():
        # systemd would refuse to start serfd.
        if isinstance(permission, Group) and not machine.has_group(permission.name):
            raise ConfigError(f"{reasons[0]}, but there is no group {permission.name}")
    for owned in plan.owned:
        status = machine.status(owned.path)
        if status is None:
            continue
        if owned.is_directory and not stat.S_ISDIR(status.st_mode):
            raise ConfigError(f"{owned.path} is not a directory")
        if not owned.is_directory and not (stat.S_ISREG(status.st_mode) and status.st_nlink == 1):
            raise ConfigError(f"{owned.path} is not a regular file with a single name")
    return account


def _give(owned: Path, account: pwd.struct_passwd, machine: Machine) -> bool:
    """Give a file or directory to a user; return whether it had another owner."""
    path = machine.at(owned.path)
    if owned.is_directory:
        os.makedirs(path, exist_ok=True)
    elif not os.path.lexists(path):
        return False  # serfd creates it
    status = os.lstat(path)
    # A group other than root's may be how the file's reader gets at it, so it stays. root's must
    # go, because serfd could not give it to the file that replaces this one.
    owner = (account.pw_uid, status.st_gid or account.pw_gid)
    if owner == (status.st_uid, status.st_gid):
        return False
    os.chown(path, *owner, follow_symlinks=False)
    return True


def _write(path: str, text: str) -> None:
    """Replace a file that all users may read; remove it if there is no text."""
    if not text:
        os.unlink(path)
        return
    os.makedirs(os.path.dirname(path), exist_ok=True)
    # polkit reads a file as soon as it appears, so it must be complete and readable by then.
    beside = f"{path}.new"
    descriptor = atomic_file.create(beside, 0o644)
    assert descriptor is not None
    try:
        atomic_file.write_synced(descriptor, text.encode())
    finally:
        os.close(descriptor)
    os.replace(beside, path)
