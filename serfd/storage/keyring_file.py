"""The keyring on disk: a JSON list of base64 keys, of which the first encrypts (spec/agent 9)."""

import base64
import json
import logging
from collections.abc import Callable
from typing import Protocol

from twisted.internet.interfaces import IDelayedCall

from serfd.config.value_checks import decode_key
from serfd.errors import ConfigError
from serfd.storage.atomic_file import write_atomically
from serfd.user_files import read_text, why_unreadable

RETRY_AFTER = 30.0
"""Seconds between two attempts when writing fails."""

_log = logging.getLogger("serfd.agent")


class Reactor(Protocol):
    """The part of Twisted's reactor that is used here, of `IReactorTime`."""

    def callLater(
        self, delay: float, callable: Callable[..., object], *args: object
    ) -> IDelayedCall:
        """Call after `delay` seconds."""


def load_keyring(file: str) -> list[bytes]:
    """Read the keys from the file. Raises ConfigError, which does not show them."""
    try:
        content = read_text(file)
        if not content.strip():
            raise ValueError("it is empty, expected a JSON list of base64 keys")
        texts = json.loads(content)
        if not isinstance(texts, list) or not texts:
            raise ValueError("expected a JSON list of base64 keys, at least one")
        keys = [decode_key(str(text), what="one of its keys") for text in texts]
    except json.JSONDecodeError as error:
        raise ConfigError(f'keyring_file {file}: {error}; the format is ["KEY", ...]') from None
    except (OSError, ValueError, RecursionError) as error:
        raise ConfigError(f"keyring_file {file}: {why_unreadable(error)}") from None
    _log.info("Restored keyring with %d keys from %s", len(keys), file)
    return keys


class KeyringFile:
    """Replaces the file when the keys change; if that fails, again until it succeeds.

    Otherwise a node whose disk was full would not know the cluster's keys after a restart.
    """

    def __init__(self, path: str, reactor: Reactor) -> None:
        self._path = path
        self._reactor = reactor
        self._retry: IDelayedCall | None = None

    def save(self, keys: tuple[bytes, ...]) -> str | None:
        """Replace the file, which only its owner may read. Returns the error, or None."""
        is_failing = self._retry is not None
        if self._retry is not None and self._retry.active():
            self._retry.cancel()
        text = json.dumps([base64.b64encode(key).decode() for key in keys], indent=2)
        try:
            write_atomically(self._path, text.encode())
        except OSError as error:
            self._retry = self._reactor.callLater(RETRY_AFTER, self.save, keys)
            if not is_failing:
                _log.error(
                    "Failed to write keyring_file %s, trying again every %g s; a restart before "
                    "that would bring back the old keys: %s",
                    self._path,
                    RETRY_AFTER,
                    error.strerror,
                )
            return f"cannot write the keyring file: {error.strerror}"
        self._retry = None
        if is_failing:
            _log.info("keyring_file %s is written again", self._path)
        return None
