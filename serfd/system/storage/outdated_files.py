"""Keeps a copy of a stored file that is outdated (docs/spec/formats.md)."""

import logging
from pathlib import Path

_log = logging.getLogger("serfd.agent")


def set_aside(path: Path, why: str, *, level: int = logging.WARNING) -> None:
    """Rename an outdated file to `NAME.outdated`, which replaces an earlier copy, and log `why`."""
    copy = path.with_name(f"{path.name}.outdated")
    try:
        path.replace(copy)
    except FileNotFoundError:
        return
    except OSError as error:
        _log.warning("%s is outdated (%s), but cannot be renamed: %s", path, why, error.strerror)
        return
    _log.log(level, "%s is outdated, keeping it as %s: %s", path, copy.name, why)
