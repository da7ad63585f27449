"""`serfd --install-units`: gives an installation by pip the units that the Debian package has."""

import os
import shlex
import subprocess
from collections.abc import Mapping
from pathlib import Path

from serfd.base.errors import SerfdError
from serfd.base.installation import is_debian_package
from serfd.daemon.packaged_unit import has_systemd
from serfd.system.storage import atomic_file

UNIT_DIR = Path("/etc/systemd/system")


def install_units(units: Mapping[str, str]) -> str:
    """Install or renew units, given as texts by their names; return a report. Raises SerfdError.

    This neither enables nor restarts serfd.
    """
    if is_debian_package():
        raise SerfdError(
            f"the Debian package has its own units, which those in {UNIT_DIR} would hide"
        )
    try:
        lines = [f"{UNIT_DIR / name}: {_install(UNIT_DIR / name, units[name])}\n" for name in units]
    except OSError as error:
        hint = "; run it as root" if isinstance(error, PermissionError) else ""
        raise SerfdError(
            f"cannot install the units in {UNIT_DIR}: {error.strerror}{hint}"
        ) from None
    # Even without changes, because an earlier call may have been interrupted before this.
    if has_systemd():
        _systemctl("daemon-reload")
        if _is_serfd_active():
            _systemctl("start", "serfd-tmp.service")  # so that even the next restart keeps /tmp
    return "".join(lines)


def _install(path: Path, text: str) -> str:
    """Write one unit; return what has become of it."""
    if path.resolve() == Path(os.devnull):
        return "stays masked"
    content = os.fsencode(text)
    exists = path.exists()
    if exists and path.read_bytes() == content:
        return "is up to date"
    # systemd ignores files with these two suffixes.
    new = path.with_name(f"{path.name}.new")
    old = path.with_name(f"{path.name}.old")
    descriptor = atomic_file.create(str(new), 0o644)
    assert descriptor is not None
    try:
        atomic_file.write_synced(descriptor, content)
    finally:
        os.close(descriptor)
    if exists:  # an operator may have edited it
        old.unlink(missing_ok=True)
        os.link(path, old, follow_symlinks=False)
    new.replace(path)
    return f"renewed; {old.name} has the previous text" if exists else "installed"


def _is_serfd_active() -> bool:
    return subprocess.call(["systemctl", "--quiet", "is-active", "serfd.service"]) == 0


def _systemctl(*arguments: str) -> None:
    command = ["systemctl", *arguments]
    if subprocess.call(command):
        raise SerfdError(f"the units are written, but `{shlex.join(command)}` has failed")
