"""`serfd --install-units`: gives an installation by pip the units that the Debian package has."""

import os
import shlex
import subprocess
import sys
from collections.abc import Mapping
from glob import escape, glob
from pathlib import Path

import serfd
from serfd.base.errors import SerfdError
from serfd.base.installation import is_debian_package
from serfd.daemon.packaged_unit import has_systemd
from serfd.system.run_as.commands import launcher_command, library_folders
from serfd.system.storage import atomic_file
from serfd.system.storage.other_writers import OtherWriters

UNIT_DIR = Path("/etc/systemd/system")

_SOCKET = "serfd-run-as.socket"
_RUN_AS_UNITS = (_SOCKET, "serfd-run-as@.service")


def safe_launcher() -> list[str]:
    """Return the launcher's command for its unit; or warn, if others could make root run code.

    The launcher makes the same check at each run, but by then it has run that code.
    """
    others = OtherWriters()
    package = os.path.dirname(serfd.__file__)
    standard = os.path.dirname(os.__file__)
    try:
        # The launcher also looks for modules beside the package, which may be in a checkout.
        home = os.path.dirname(package)
        places = [sys.executable, f"{sys.prefix}/", f"{home}/", *glob(f"{escape(home)}/*")]
        # These two files decide where Python finds its library.
        places += [
            f"{sys.prefix}/pyvenv.cfg",
            *glob(f"{escape(os.path.dirname(standard))}/python*.zip"),
        ]
        verdicts = [others.of(path) for path in places]
        for path in standard, package, *library_folders():
            verdicts.append(others.of(path, with_contents=True))
    except OSError as error:
        verdicts = [str(error)]
    why = next(filter(None, verdicts), "")
    if why:
        print(f"serfd: the units for run_as are left out, because {why}", file=sys.stderr)
    return [] if why else launcher_command()


def install_units(units: Mapping[str, str]) -> str:
    """Install or renew units, given as texts by their names; return a report. Raises SerfdError.

    Earlier units for `run_as` are removed unless they are among them. This neither enables nor
    restarts serfd.
    """
    if is_debian_package():
        raise SerfdError(
            f"the Debian package has its own units, which those in {UNIT_DIR} would hide"
        )
    try:
        lines = [f"{UNIT_DIR / name}: {_install(UNIT_DIR / name, units[name])}\n" for name in units]
        left_out = [UNIT_DIR / name for name in _RUN_AS_UNITS if name not in units]
        for path in filter(Path.is_file, left_out):  # a masked unit is no file
            if path.name == _SOCKET and has_systemd():
                _systemctl("stop", _SOCKET)
            old = path.replace(path.with_name(f"{path.name}.old"))
            lines.append(f"{path}: removed; {old.name} has the previous text\n")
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
            if _SOCKET in units:  # so that `run_as` needs only a reload; the unit may be masked
                subprocess.call(["systemctl", "start", _SOCKET], stderr=subprocess.DEVNULL)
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
