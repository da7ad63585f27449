"""One program under the names `serfd`, `serfctl` and `serf`: the daemon, or a command of serfctl.

`serfd` followed by nothing or by options is the daemon; so is `agent` as the first word, under any
name. Every other first word is a command of serfctl.
"""

from __future__ import annotations

import gc
import os
import sys
lazy from collections.abc import Callable

from serfd.base import standard_files
lazy from serfd.ctl import main as ctl
lazy from serfd.daemon import early_signals
lazy from serfd.daemon import main as daemon
lazy from serfd.daemon.stop_deadline import end_after_verdict

_NAMES = ("serf", "serfd", "serfctl")


def main() -> int:
    """Run this process's command line; return the exit status."""
    name = os.path.basename(sys.argv[0])
    first = sys.argv[1] if len(sys.argv) > 1 else ""
    is_daemon = first == "agent" or (name not in ("serf", "serfctl") and first[:1] in ("", "-"))
    if is_daemon:
        # Keep signals pending until the daemon can handle them, even across `_use_utf8`.
        early_signals.hold()
    standard_files.open_closed()
    _use_utf8()
    if is_daemon:
        gc.disable()  # imports leave hardly any garbage; `lean_imports` enables it after the last
        title = name if name in _NAMES else "serfd"
        return _run_to_exit(lambda: daemon.main(sys.argv[1:], title=title))
    command = ctl.main
    gc.freeze()  # so that no collection searches the imported modules, which delays the exit
    return _run_to_exit(command)


def _run_to_exit(command: Callable[[], int]) -> int:
    """Return a command's exit status, and end the process soon, even if plugins have threads."""
    status = 1  # Python's own, after an exception
    try:
        status = command()
    except SystemExit as request:  # a signal has ended the daemon's start
        status = request.code if isinstance(request.code, int) else status
        raise
    finally:
        # Only a command that has imported the plugin loader can have run plugins.
        if "serfd.plugin_host.loader" in sys.modules:
            # This sets a deadline, at which the process ends with `status` despite any threads.
            end_after_verdict(status)
    return status


def _use_utf8() -> None:
    """Restart in Python's UTF-8 mode if the locale has another encoding.

    Serf passes command line words, file names and the input of scripts through as bytes. In Python
    they survive unchanged only if all of them are decoded and encoded in the same way.
    """
    if sys.getfilesystemencoding() == "utf-8" or not sys.executable:
        return
    os.execv(sys.executable, [sys.executable, "-X", "utf8", *sys.orig_argv[1:]])


if __name__ == "__main__":
    sys.exit(main())
