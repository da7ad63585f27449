"""Reads the configuration for the launcher: only root's files, and only as they are now."""

import os
from collections.abc import Sequence
from functools import partial
from typing import Any

from serfd.base.denials import OUTDATED
from serfd.base.user_files import why_unreadable
from serfd.config import files
from serfd.config.outside import FROM_ENV, OUTSIDE_TABLES, OutsideText
from serfd.system.handlers.table import Table, Unfetched
from serfd.system.run_as.paths import Paths
from serfd.system.run_as.refusal import Refusal, check_protection
lazy from serfd.config.outside_reading import read_value

_VERIFIES = "encrypt_verify_incoming"
_HANDLERS = "event_handlers"
_CREDENTIALS = "/run/credentials/"


def read_config(places: Sequence[str], paths: Paths) -> Table:
    """Return the top table of the files and directories at `places`. Raises ConfigError.

    A value of [from_file] is fetched when its key is read, so no other secret is.
    """
    for place in places:
        paths.roots_own(place)
    sources = []
    verifies: object = True
    for file, table in files.unfetched(places, stand_in=partial(_roots_file, paths)):
        sources.append((file, table))
        verifies = table.get(_VERIFIES, verifies)
        for origin in OUTSIDE_TABLES:
            if isinstance(table.get(origin), dict):
                outside = _unfetched(table[origin], file, origin, paths)
                if isinstance(outside.get(_HANDLERS), Unfetched):
                    # Unlike a plugin's list, this one adds to those of the other sources.
                    listed = Table({_HANDLERS: outside[_HANDLERS]})
                    outside[_HANDLERS] = [Unfetched(partial(listed.texts, _HANDLERS))]
                sources.append((file, outside))
                if origin != FROM_ENV:  # only the daemon has its variables, and it checks them
                    verifies = outside.get(_VERIFIES, verifies)
    top = Table(files.Tables(sources).merged)
    check_protection(
        has_key=bool(top.values.get("encrypt_key") or top.values.get("keyring_file")),
        verifies_incoming=Table({_VERIFIES: verifies}).flag(_VERIFIES, default=True),
    )
    return top


def require_run_as(top: Table) -> None:
    """Raise Refusal unless some table has the key `run_as`."""
    if not _has_run_as(top.table("plugins").values):
        raise Refusal(f"the files that the launcher reads have no run_as; {OUTDATED}")


def _has_run_as(table: object) -> bool:
    return isinstance(table, dict) and ("run_as" in table or any(map(_has_run_as, table.values())))


def _roots_file(paths: Paths, path: str) -> str:
    """Return `paths.roots_own`, with other advice for a credential, whose owner systemd chooses."""
    try:
        return paths.roots_own(path)
    except Refusal:
        if not os.path.realpath(path).startswith(_CREDENTIALS):
            raise
        raise Refusal(
            f"{path} is a credential that systemd does not keep as root's; write its settings in "
            "a file of root's, and use [from_file] only for secrets that run_as does not need"
        ) from None


def _unfetched(names: Any, file: str, origin: str, paths: Paths, place: str = "") -> Any:
    """Return a file's table [from_env] or [from_file], with an `Unfetched` for each name."""
    if isinstance(names, dict):
        return {
            key: _unfetched(name, file, origin, paths, f"{place}.{key}")
            for key, name in names.items()
        }
    if isinstance(names, list):
        return [_unfetched(name, file, origin, paths, place) for name in names]
    if origin == FROM_ENV:
        return Unfetched(partial(_refuse_variable, f"{file}: {origin}{place}"))
    path = os.path.join(os.path.dirname(file), str(names))
    return Unfetched(partial(_content, path, paths, f"{file}: {origin}{place}"))


def _refuse_variable(place: str) -> OutsideText:
    raise Refusal(
        f"{place}: only the daemon has its variables; write the value, or use [from_file]"
    )


def _content(path: str, paths: Paths, place: str) -> OutsideText:
    if not os.path.lexists(path):  # its name may be a secret that has landed in the wrong table
        raise Refusal(f"{place}: the file named there does not exist")
    try:
        return OutsideText(read_value(_roots_file(paths, path)))
    except (OSError, ValueError) as error:
        raise Refusal(f"{place}: cannot use {path}: {why_unreadable(error)}") from None
