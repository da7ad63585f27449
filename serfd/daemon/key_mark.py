"""Keeps a member of an encrypted cluster from starting without its key.

A start with a key leaves a mark in `state_dir`. The last but one round of removing the key, in
which the member already sends unencrypted, deletes the mark.
"""

import logging
import os
from pathlib import Path

from serfd.agent.running_node import RunningNode
from serfd.base.errors import ConfigError
from serfd.config.settings import Config
from serfd.system.storage.atomic_file import write_atomically
from serfd.system.storage.state_file import StateFile

FILE = "encrypted.json"
_CONTENT = b'{"version":1}'

_log = logging.getLogger("serfd.agent")


def refuse_lost_key(config: Config, state_dir: str) -> None:
    """Raise ConfigError if the configuration has no key, although the last start had one."""
    mark = Path(state_dir, FILE)
    if state_dir and not config.has_key and os.path.exists(mark):
        raise ConfigError(
            "this member last ran with a key, but the configuration has none. Restore encrypt_key "
            "or keyring_file, above the file's first [table]. To run without encryption, and so "
            f"admit anybody, delete {mark}"
        )


def update(config: Config, node: RunningNode) -> None:
    """Leave or delete the mark. On a full disk the daemon starts anyway, and leaves it later."""
    if not config.state_dir or not config.has_key:
        return
    mark = Path(config.state_dir, FILE)
    try:
        if not config.encrypt_verify_outgoing:
            mark.unlink(missing_ok=True)
        elif not mark.exists():
            mark.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            write_atomically(mark, _CONTENT)
    except OSError as error:
        _log.warning("Cannot update %s: %s", mark, error.strerror)
        if config.encrypt_verify_outgoing:
            retrying = StateFile(mark, lambda: _CONTENT, node.in_thread, node.reactor, encode=bytes)
            retrying.save_soon()
