"""The keyring on disk.

`keyring_file` is Serf's JSON list of base64 keys, of which the first encrypts (spec/agent 9). With
`encrypt_key`, the list is kept in `state_dir`, along with the digest of the key it started from.
"""

import base64
import json
import logging
import os
from typing import Annotated, Any, Literal

import msgspec
from twisted.internet.defer import Deferred

from serfd.base.errors import ConfigError
from serfd.base.problems import ProblemSlot
from serfd.base.user_files import read_text, syntax_hint, why_unreadable
from serfd.config.value_checks import decode_key
from serfd.protocol.formats import Unknowns, unknown_in_file
from serfd.protocol.serf.keys import KEYS_MAX
from serfd.protocol.wire.sealing import key_digest
from serfd.system.storage.atomic_file import write_atomically
from serfd.system.storage.full_disk import failure_of, unwritten
from serfd.system.storage.writer import RETRY_AFTER, InThread, Writer

ROTATED_KEYS = "rotated-keys.json"
"""The file in `state_dir`."""

_log = logging.getLogger("serfd.agent")


def read_keyring(file: str) -> list[bytes]:
    """Read the keys from the file. Raises ConfigError, which does not show them."""
    try:
        content = read_text(file)
        if not content.strip():
            raise ValueError("it is empty, expected a JSON list of base64 keys")
        texts = json.loads(content)
        if not isinstance(texts, list) or not texts:
            raise ValueError("expected a JSON list of base64 keys, at least one")
        if len(texts) > KEYS_MAX:
            raise ValueError(f"it has {len(texts)} keys, but a keyring holds at most {KEYS_MAX}")
        keys = [decode_key(str(text), what=f"key {n}") for n, text in enumerate(texts, 1)]
    except json.JSONDecodeError as error:
        why = f"{error}{syntax_hint(error.doc, error.pos)}"
        raise ConfigError(f'keyring_file {file}: {why}; the format is ["KEY", ...]') from None
    except (OSError, ValueError, RecursionError) as error:
        raise ConfigError(f"keyring_file {file}: {why_unreadable(error)}") from None
    return keys


def load_keyring(file: str) -> list[bytes]:
    """Read the keys at the start, and log that. Raises ConfigError."""
    keys = read_keyring(file)
    _log.info("Restored keyring with %d keys from %s", len(keys), file)
    return keys


class KeyringFile:
    """Replaces the file when the keys change; if that fails, again until it succeeds.

    Otherwise a node whose disk was full would not know the cluster's keys after a restart.
    """

    _WHAT = "the keyring file"
    _REMEDY = "let serfd write in that file's directory"

    def __init__(self, path: str, in_thread: InThread, clock: Any) -> None:
        self._path = path
        self._in_thread = in_thread
        self._latest: tuple[bytes, ...] = ()
        self._writer = Writer(self._write_latest, self._report, clock, retry=RETRY_AFTER)
        self.problem = ProblemSlot()
        """Holds a problem for `serfctl status` while the file cannot be written."""
        self.unknown = ProblemSlot()
        """Holds a problem if the file has parts that only a later release knows."""

    def save(self, keys: tuple[bytes, ...]) -> Deferred[str | None]:
        """Replace the file, which only its owner may read; fires with the error, or with None.

        The results come in the order of the calls. A write that hangs is an error, but goes on.
        """
        self._latest = keys
        return self._writer.answered().addCallback(self._explained)

    def stop(self) -> Deferred[str]:
        """Finish writing, and retry a failure for the last time."""
        return self._writer.finish()

    async def _write_latest(self) -> str:
        keys = [base64.b64encode(key).decode() for key in self._latest]
        failure: str = await self._in_thread(failure_of, self._write, keys)
        return failure

    def _report(self, failure: str) -> None:
        was_failing = self.problem.current is not None
        cause = f"cannot write the keys to {self._path}: {failure}"
        self.problem.set(unwritten(cause, failure) if failure else None)
        if failure and not was_failing:
            _log.error(
                "Failed to write the keys to %s, trying again every %g s; a restart before "
                "that would bring back the old keys: %s",
                self._path,
                RETRY_AFTER,
                failure,
            )
        elif was_failing and not failure:
            _log.info("%s is written again", self._path)

    def _explained(self, failure: str) -> str | None:
        if not failure:
            return None
        return (
            f"cannot write {self._WHAT}: {failure}; the change holds until a restart. "
            f"To keep it, free disk space or {self._REMEDY}"
        )

    def _write(self, keys: list[str]) -> None:
        write_atomically(self._path, json.dumps(keys, indent=2).encode())


class _Rotated(msgspec.Struct):
    version: Literal[1]
    encrypt_key_sha256: str
    keys: Annotated[list[str], msgspec.Meta(min_length=1)]


class RotatedKeys(KeyringFile):
    """Stores in `state_dir` the keys to which the cluster has changed from `encrypt_key`."""

    _WHAT = f"{ROTATED_KEYS} in state_dir"
    _REMEDY = "make state_dir writable for serfd, or set encrypt_key to the new key"

    def __init__(self, state_dir: str, configured: bytes, in_thread: InThread, clock: Any) -> None:
        """Read the file, if there is one. Raises ConfigError."""
        super().__init__(os.path.join(state_dir, ROTATED_KEYS), in_thread, clock)
        self._digest = key_digest(configured)
        self.keys = [configured]
        """The keys to start with."""
        self._is_encrypt_key_edited = False
        self._unknown = Unknowns()
        try:
            document = msgspec.json.decode(read_text(self._path))
            # The file is read as one entry, so that no single unreadable key is skipped: without
            # the first key, another would encrypt.
            stored = self._unknown.read_entry(document, _Rotated, at=())
            keys = [decode_key(text, what="one of its keys") for text in stored.keys]
        except FileNotFoundError:
            return
        except (OSError, ValueError, RecursionError) as error:
            raise ConfigError(
                f"{self._path}: {why_unreadable(error)}. If it is damaged, delete it and set "
                "encrypt_key to the cluster's current key"
            ) from None
        self.unknown.set(unknown_in_file(self._path, self._unknown.descriptions()))
        self._is_encrypt_key_edited = stored.encrypt_key_sha256 != self._digest
        if not self._is_encrypt_key_edited:
            self.keys = keys
            _log.info("Restored keyring with %d keys from %s", len(keys), self._path)
        elif configured in keys:
            # Edited in the middle of a rotation: other members may still use the other keys.
            self.keys += [key for key in keys if key != configured]
        else:
            _log.warning("encrypt_key was edited, and replaces the keys in %s", self._path)

    def record_edit(self) -> None:
        """Rewrite the file if `encrypt_key` was edited, so that changing it back is noticed too."""
        if self._is_encrypt_key_edited:
            _ = self.save(tuple(self.keys))

    def _write(self, keys: list[str]) -> None:
        os.makedirs(os.path.dirname(self._path), mode=0o700, exist_ok=True)
        document = self._unknown.restored(msgspec.to_builtins(_Rotated(1, self._digest, keys)))
        write_atomically(self._path, msgspec.json.encode(document))
