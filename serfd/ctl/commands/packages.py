"""`plugin install`, `plugin remove` and `plugin rebuild`, for the Debian package.

A change builds a new directory with all added Python packages, and then activates it.
"""

import os
import shlex
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from serfd.base import installation
from serfd.base.errors import EXIT_DROP_INS, DropInsRefused
from serfd.ctl.added_packages import Generation, PackageChange, changing
from serfd.ctl.commands.init import CONFIG_DIR, DROP_IN_DIR, STATE_DIR
from serfd.ctl.invocation import CommandFailure, Misuse
from serfd.ctl.pip import Pip

_BOOTED_BY_SYSTEMD = "/run/systemd/system"


class _Checked(NamedTuple):
    """The result of `serfd --check`."""

    starts: bool
    """Whether serfd would start with its configuration."""
    refused: set[str]
    """The drop-ins that cannot be loaded."""
    output: str


def change_packages(action: str, packages: Sequence[str]) -> str:
    """Carry out `install`, `remove` or `rebuild`; return what has changed, and the next step."""
    if bool(packages) == (action == "rebuild"):
        raise Misuse("install and remove need a package, and rebuild takes none.")
    for package in packages if action == "install" else ():
        # pip would ignore the file, and fetch the package of that name, as there is one for web.py.
        if package.endswith(".py") and os.path.isfile(package):
            raise CommandFailure(
                f"{package} is a file, not a package. Copy it into drop_in_dir, "
                "which for the service "
                f"is {CONFIG_DIR}/{DROP_IN_DIR}, and run serfctl reload."
            )
    if not installation.is_debian_package():
        if action == "install" and any(map(installation.is_own_name, packages)):
            raise CommandFailure(
                "serfd and its client are not on PyPI: install them and their extras from a clone "
                "of serfd's repository. A plugin can import serfd.client without that."
            )
        how = installation.install_command(*packages) if action == "install" else "its pip"
        raise CommandFailure(
            f"This command is for the Debian package. In this installation, use {how}"
        )
    root = Path(installation.ADDED_PACKAGES)
    try:
        with changing(root, Pip(root)) as change:
            if action == "install":
                change.install(packages)
            elif action == "remove":
                change.remove(packages)
            else:
                change.rebuild(change.old.requested())
            report = _differences(change.old, change.new)
            if action == "rebuild":  # the package's scripts restart serfd themselves
                change.activate(change.new)
                return f"{report}The added packages fit this serfd from its next start on.\n"
            fault = _activate_unless_worse(change)
            # A reload can load additional packages, but replacing or removing one needs a restart.
            is_code_replaced = not change.new.has_all_of(change.old)
            tables_to_add = [
                f"[plugins.{name}]" for name in change.new.plugins() - change.old.plugins()
            ]
    except CommandFailure as error:
        raise CommandFailure(f"{error}\nNothing was changed") from None
    except OSError as error:
        hint = " (run it as root)" if isinstance(error, PermissionError) else ""
        raise CommandFailure(
            f"Cannot change {error.filename or root}: {error.strerror}{hint}"
        ) from None
    if "PYTHONPATH=" in _unit_property("Environment"):
        report += "The service sets PYTHONPATH, whose packages come first: systemctl edit serfd\n"
    if fault:
        raise CommandFailure(f"{report}Fix the configuration, then restart serfd:\n{fault}")
    if is_code_replaced:
        report += _restart(report)
    if tables_to_add:
        report += f"Add {' and '.join(sorted(tables_to_add))} to a .toml file in {CONFIG_DIR}.\n"
    return report + ("To use it: serfctl reload\n" if tables_to_add or not is_code_replaced else "")


def _differences(old: Generation, new: Generation) -> str:
    before = old.versions()
    after = new.versions()
    lines = []
    for name in sorted(before.keys() | after.keys()):
        if name not in after:
            lines.append(f"Removed {name} {before[name]}\n")
        elif name not in before:
            lines.append(f"Installed {name} {after[name]}\n")
        elif before[name] != after[name]:
            lines.append(f"Installed {name} {after[name]} in place of {before[name]}\n")
    return "".join(lines) or "No version has changed.\n"


def _activate_unless_worse(change: PackageChange) -> str:
    """Switch to the new packages, unless the configuration passes `--check` better without them.

    Return the check's output if serfd cannot start with either generation. Raises CommandFailure.
    """
    before = _check()
    change.activate(change.new)
    try:
        after = _check()
        if before.starts and not (after.starts and after.refused <= before.refused):
            check = f"serfd --config-dir {CONFIG_DIR} --check"
            raise CommandFailure(f"With this change, {check} would fail:\n{after.output}")
    except BaseException:
        change.activate(change.old)
        raise
    return "" if after.starts else after.output


def _check() -> _Checked:
    done = subprocess.run(
        [sys.executable, "-IB", "-m", "serfd.daemon", "--config-dir", CONFIG_DIR, "--check"],
        cwd=STATE_DIR if os.path.isdir(STATE_DIR) else "/",
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        errors="replace",
        check=False,
    )
    output = done.stdout.rstrip()
    if done.returncode != EXIT_DROP_INS:
        return _Checked(not done.returncode, set(), output)
    # This status means that serfd would start, but without some drop-ins. Python exits with the
    # same status after a traceback, so it counts only if the output lists the drop-ins.
    _, is_listed, names = output.rpartition(DropInsRefused.HEADING)
    return _Checked(bool(is_listed), set(names.partition("\n")[0].split(", ")), output)


def _unit_property(key: str) -> str:
    """Return a property of the unit `serfd`; nothing on a machine without systemd."""
    if not os.path.isdir(_BOOTED_BY_SYSTEMD):
        return ""
    command = ["systemctl", "show", "--value", "--property", key, "serfd"]
    return subprocess.run(command, capture_output=True, text=True, check=False).stdout.strip()


def _restart(report: str) -> str:
    """Restart a running service, because Python never forgets a module that it has imported."""
    command = ["systemctl", "restart", "serfd"]
    if _unit_property("ActiveState") not in ("active", "activating", "reloading"):
        return "A serfd that is running keeps the old code until you restart it.\n"
    if subprocess.call(command):
        raise CommandFailure(f"{report}`{shlex.join(command)}` failed: see journalctl -u serfd")
    return "Restarted serfd, which had the old code.\n"
