"""`LauncherLink`: how a daemon reaches the launcher of `run_as`, and asks it about a configuration.

`serfd.system.run_as` describes the launcher. A daemon without `run_as` imports none of it.
"""

import logging
import os
from collections.abc import Mapping, Sequence
from typing import Any
lazy import subprocess

from serfd.base.errors import ConfigError, UnavailableError
from serfd.config.settings import Config
from serfd.daemon.packaged_unit import CONFIG_DIR, has_systemd, stands_in_for_unit
lazy from serfd.daemon.unit_variables import ask_systemd
lazy from serfd.system.handlers import written
lazy from serfd.system.handlers.table import Table
lazy from serfd.system.permissions.machine import USER
lazy from serfd.system.run_as import commands, requests, stand_in
lazy from serfd.system.run_as.refusal import Refusal, check_protection

ANSWER_TIME = 20.0
"""Seconds in which the launcher must have checked a table."""

_UNIT = "serfd-run-as.socket"
_INSTALL = f"run `serfd --install-units` as root, or unmask and start {_UNIT}"

_log = logging.getLogger("serfd.agent")


class LauncherLink:
    """Only a real daemon and its `--check` have one."""

    def __init__(self, first: Config, files: Sequence[str], *, only_check: bool = False) -> None:
        """`first` is the configuration of the start, and `files` are its files and directories."""
        self._first = first
        self._files = [os.path.abspath(file) for file in files]
        self._only_check = only_check

    def stand_in(self) -> list[str]:
        """Return the command that takes a request on its input, and ends like the program."""
        if os.geteuid() or (self._reads_units_files() and os.path.exists(commands.SOCKET)):
            return commands.stand_in_command([commands.SOCKET])
        # Before the service's first start, root checks on behalf of its user.
        user = USER if self._only_check and stands_in_for_unit(self._files) else "root"
        folder = self._first.state_dir
        lock_file = os.path.abspath(f"{folder}/run-as.lock") if folder else commands.LOCK_FILE
        launcher = [*commands.launcher_command(), user, lock_file, *self._files]
        return commands.stand_in_command(launcher)

    def check(self, config: Config, *, is_start: bool) -> None:
        """Raise ConfigError if `run_as` would be refused. The tables must be valid. This blocks."""
        for name in config.tables_with_run_as:
            if not _takes_run_as(name, config.plugins[name]):
                continue
            try:
                self._check_table(config, name, is_start=is_start)
            except ConfigError as error:
                kind = UnavailableError if error.may_pass else ConfigError
                raise kind(f"run_as in [plugins.{name}]: {error}") from None

    def _check_table(self, config: Config, name: str, *, is_start: bool) -> None:
        for each in self._first, config:  # a reload changes neither setting
            check_protection(has_key=each.has_key, verifies_incoming=each.encrypt_verify_incoming)
        if why := self._why_not_asked():
            _log.warning("run_as in [plugins.%s] is not checked: %s", name, why)
            return
        self._require_launcher()
        top = Table({"plugins": config.plugins, "event_handlers": list(config.event_handlers)})
        why = self._ask(requests.for_check(top, name))
        if why and not is_start:
            raise Refusal(why)
        # The member must not stay out of the cluster because of one handler, whose user or disk
        # may also be late at a boot. The launcher checks again at each run.
        if why:
            _log.error("run_as in [plugins.%s] is refused: %s", name, why)

    def _why_not_asked(self) -> str:
        """Return why a `--check` cannot learn what the service's launcher would say."""
        if not self._only_check:
            return ""
        if not self._reads_units_files():
            return f"the launcher judges only the files that it reads, as a rule {CONFIG_DIR}"
        is_in_reload = "MAINPID" in os.environ
        if os.geteuid() and not is_in_reload and not os.access(commands.SOCKET, os.W_OK):
            return "run the check as root"
        return ""

    def _require_launcher(self) -> None:
        if os.path.exists(commands.SOCKET):
            return
        if os.geteuid():
            if has_systemd():
                raise UnavailableError(f"{_UNIT} is not running; {_INSTALL}")
            raise Refusal("without systemd, only a serfd that runs as root can become another user")
        if self._only_check and stands_in_for_unit(self._files):
            state = ask_systemd("systemctl", "show", "--property=LoadState", "--value", _UNIT)
            if state.strip() != "loaded":
                raise Refusal(f"{_UNIT} is {state.strip()}; {_INSTALL}")

    def _ask(self, request: bytes) -> str:
        """Return the launcher's refusal; nothing if it has none."""
        try:
            ended = subprocess.run(
                self.stand_in(),
                input=request,
                capture_output=True,
                timeout=ANSWER_TIME,
                check=False,
            )
        except OSError as error:
            return f"cannot ask the launcher: {error}"
        except subprocess.TimeoutExpired:
            return f"the launcher has not answered within {ANSWER_TIME:g} s"
        why = ended.stderr.removeprefix(stand_in.REFUSAL).decode(errors="replace").strip()
        return (
            (why or f"the stand-in has ended with {ended.returncode}") if ended.returncode else ""
        )

    def _reads_units_files(self) -> bool:
        return list(map(os.path.realpath, self._files)) == [os.path.realpath(CONFIG_DIR)]


def _takes_run_as(name: str, table: Mapping[str, Any]) -> bool:
    """For any other plugin, the key is a setting of its own."""
    return table.get("plugin", name) in (written.SCRIPT, written.RUNNER, *written.FILE_PLUGINS)
