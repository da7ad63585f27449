"""`serfd --install-units`: gives an installation by pip the units that the Debian package has."""

import os
import shlex
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path

import serfd
from serfd.base.errors import SerfdError
from serfd.base.installation import is_debian_package
from serfd.daemon.packaged_unit import has_systemd
from serfd.system.run_as.commands import launcher_command, library_folders
from serfd.system.storage import atomic_file
from serfd.system.storage.other_writers import OtherWriters

UNIT_DIR = Path("/etc/systemd/system")


def safe_launcher() -> list[str]:
    """Return the launcher's command for its unit; or warn, if others could make root run code.

    The launcher makes the same check at each run, but by then it has run that code.
    """
    others = OtherWriters()
    libraries = os.path.dirname(os.__file__), os.path.dirname(serfd.__file__)
    try:
        verdicts = [others.of(path) for path in (sys.executable, sys.prefix, *library_folders())]
        verdicts += [others.of(path, with_contents=True) for path in libraries]
    except OSError as error:
        verdicts = [str(error)]
    why = next(filter(None, verdicts), "")
    if why:
        print(f"serfd: the units for run_as are left out, because {why}", file=sys.stderr)
    return [] if why else launcher_command()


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
            # So that `run_as` needs only a reload. The unit may be masked.
            subprocess.call(
                ["systemctl", "start", "serfd-run-as.socket"], stderr=subprocess.DEVNULL
            )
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
