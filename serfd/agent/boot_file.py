"""`BootFile`: gives the host's present boot its id. A soft reboot begins a new boot too.

`systemctl soft-reboot` restarts every service, but keeps the kernel, its boot id and `/run`. So
serfd also looks for a *mark*: a text of systemd's that changes at a soft reboot, and at no restart
of a service. The id is the kernel's until a start finds another mark than the start before it.
"""

import logging
import os
import subprocess
from contextlib import suppress
from pathlib import Path
from typing import Any

from msgspec import Struct

from serfd.system.storage.state_file import StateFile
from serfd.system.storage.writer import InThread
from serfd.system.subprocesses import pid_file
from serfd.system.subprocesses.process import inherited_environment

FILE = "boot.json"

INVOCATION_LINK = "/run/systemd/units/invocation:systemd-tmpfiles-setup.service"
"""Points to the id of that unit's run. It runs once in each boot, and refuses a restart."""

_ASK_SYSTEMD = ("systemctl", "show", "--property=SoftRebootsCount", "--value")
_ANSWER_WITHIN = 2.0
"""Seconds for which a systemd that does not answer may delay the start."""
_INVOCATION_ID_LENGTH = 32

_log = logging.getLogger("serfd.agent")


class _Stored(Struct, frozen=True):
    kernel: str
    """The kernel's boot id."""
    mark: str
    id: str


class BootFile:
    """Remembers the mark that the last start has found, and the id that goes with it."""

    def __init__(self, state_dir: str, in_thread: InThread, clock: Any) -> None:
        """Read the file, and look for the mark. Nothing is written before `start`."""
        kernel = pid_file.boot_id()
        path = Path(state_dir, FILE) if state_dir and kernel else None
        self.file = StateFile(path, lambda: self._present, in_thread, clock)
        last = self.file.read(_Stored)
        if last is None or last.kernel != kernel:
            last = _Stored(kernel, mark="", id=kernel)
        self._last = last
        self._present = _after(last, _find_mark()) if path else last

    @property
    def boot_id(self) -> str:
        """Identifies the present boot; empty if a sandbox hides the kernel's id."""
        return self._present.id

    def start(self) -> None:
        """Store a new mark for the next start."""
        if self._present.id != self._last.id:
            _log.info("The host has had a soft reboot since serfd last ran")
        if self._present != self._last:
            self.file.save_soon()


def _after(last: _Stored, mark: str) -> _Stored:
    """Return what holds when a start finds `mark`. A missing mark is no sign of a reboot."""
    if not mark or mark == last.mark:
        return last
    # A count says nothing about an invocation id, nor the other way round.
    is_comparable = bool(last.mark) and _is_count(mark) == _is_count(last.mark)
    boot_id = f"{last.kernel}+{mark}" if is_comparable else last.id
    return _Stored(last.kernel, mark, boot_id)


def _is_count(mark: str) -> bool:
    return mark.isdigit() and len(mark) < _INVOCATION_ID_LENGTH


def _find_mark() -> str:
    """Return the mark of this boot; nothing on a host without systemd."""
    # The link needs no D-Bus, and systemd 254 and 255 have soft reboots but do not count them.
    with suppress(OSError):
        return os.readlink(INVOCATION_LINK)
    # It is missing if that unit is masked or has failed.
    try:
        answer = subprocess.run(
            _ASK_SYSTEMD,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            env=inherited_environment(),
            timeout=_ANSWER_WITHIN,
            check=False,
        )
    except OSError, subprocess.TimeoutExpired:
        return ""
    count = answer.stdout.strip()
    return count.decode() if count.isdigit() else ""
