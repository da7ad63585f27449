"""A second `serfctl init`, which corrects the key of a node that could never join.

After a rotation, the first host's `cluster.key` is outdated, and `init` cannot tell.
"""

import os
import re
import stat
from collections.abc import Mapping
from typing import Any

from serfd.base.errors import ConfigError
from serfd.base.user_files import read_text, why_unreadable
from serfd.config import toml
from serfd.system.storage.atomic_file import write_atomically

MEMBERS_FILE = "members.json"
"""A node that was always alone has no such file in its `state_dir`, not even an outdated one."""


def correct_key(file: str, changes: Mapping[str, Any], *, state_dir: str) -> dict[str, Any]:
    """Replace some settings of the file that `init` has written, and return all that it has now.

    `changes` has `encrypt_key`. Raises ConfigError unless that is another key, for a node that was
    to join a cluster and has never met a member: an old key file must not lock out one that works.
    """
    try:
        text = read_text(file)
        written = toml.read(text)
    except (OSError, ValueError) as error:
        raise ConfigError(f"{file}: {why_unreadable(error)}") from None
    if written.get("encrypt_key") == changes["encrypt_key"]:
        raise ConfigError(f"{file} already exists, and has this key")
    if "encrypt_key" not in written or "retry_join" not in written:
        raise ConfigError(f"{file} already exists")
    by_hand = f"To give it another key, edit encrypt_key in {file} and restart serfd"
    if _may_have_joined(state_dir):
        raise ConfigError(f"This node is set up, and may have joined a cluster. {by_hand}")
    for key, value in changes.items():
        if written.get(key) != value:
            text = _with_setting(text, key, value)
    corrected = written | dict(changes)
    if not _reads_as(text, corrected):
        raise ConfigError(f"This node is set up, and its file has been edited. {by_hand}")
    _replace(file, text)
    return corrected


def _may_have_joined(state_dir: str) -> bool:
    if not state_dir:
        return True
    try:
        return any(name.startswith(MEMBERS_FILE) for name in os.listdir(state_dir))
    except FileNotFoundError:
        return False
    except OSError:
        return True


def _with_setting(text: str, key: str, value: object) -> str:
    """Return the text with a new line in place of the setting's own, or else at the top."""
    line = f"{key} = {toml.value_text(value)}"
    edited, count = re.subn(rf"(?m)^{key} *=.*", lambda _: line, text, count=1)
    return edited if count else f"{line}\n{text}"


def _reads_as(text: str, table: Mapping[str, Any]) -> bool:
    try:
        return toml.read(text) == table
    except ValueError:
        return False


def _replace(file: str, text: str) -> None:
    """Write the file, and keep its owner, group and mode. Raises ConfigError."""
    try:
        earlier = os.stat(file)
        write_atomically(file, text.encode())
        os.chown(file, earlier.st_uid, earlier.st_gid)
        os.chmod(file, stat.S_IMODE(earlier.st_mode))
    except OSError as error:
        raise ConfigError(f"Cannot write {file}: {error.strerror}") from None
