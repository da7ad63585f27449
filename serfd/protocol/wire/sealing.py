"""Encryption with AES-GCM, and the keyring (spec/gossip 3.4 and 10).

The `cryptography` package takes 7 MB, so it is imported when the first key is added.
"""

from collections.abc import Sequence

lazy from cryptography.exceptions import InvalidTag
lazy from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from serfd.base.digests import sha256
from serfd.base.errors import CommandError, WireError
from serfd.config.value_checks import KEY_SIZES

NONCE_SIZE = 12
_TAG_SIZE = 16
_BLOCK = 16

_UNPADDED = 1
"""The version that every Serf agent sends. Peers with memberlist protocol 1 send version 0, whose
plaintexts are padded to full blocks."""
_VERSION_BYTE = bytes((_UNPADDED,))

SEALING_OVERHEAD = 1 + NONCE_SIZE + _TAG_SIZE
"""Bytes that encryption adds, without padding."""


class Keyring:
    """The cluster's keys in order. The first is the primary: it encrypts; every key decrypts.

    With an empty keyring, encryption is off. Errors have Serf's words (spec/serf 12.1). No string
    that this class makes contains a key.
    """

    __slots__ = ("_ciphers", "_wrong_key", "has_keys")

    def __init__(self, keys: Sequence[bytes] = ()) -> None:
        """`keys`: the primary first; repeated keys count once.

        Raises CommandError if a key has the wrong size.
        """
        self._ciphers: dict[bytes, AESGCM] = {}
        # The exception for a key that does not fit. `add` sets it when it imports the package.
        self._wrong_key: type[Exception] | tuple[()] = ()
        self.has_keys = False
        """Whether encryption is on. Every packet needs this, and `len` would call Python code."""
        for key in keys:
            self.add(key)

    def __len__(self) -> int:
        """How many keys there are."""
        return len(self._ciphers)

    def __repr__(self) -> str:
        """Show the number of keys, not the keys."""
        return f"<Keyring of {len(self)} keys>"

    @property
    def keys(self) -> tuple[bytes, ...]:
        """All keys, the primary first."""
        return tuple(self._ciphers)

    @property
    def primary(self) -> bytes | None:
        """The key that encrypts, or None if there is no key."""
        return next(iter(self._ciphers), None)

    def add(self, key: bytes) -> None:
        """Add a key at the end, unless it is there. Raises CommandError if it has a wrong size."""
        if len(key) not in KEY_SIZES:
            raise CommandError("key size must be 16, 24 or 32 bytes")
        if key not in self._ciphers:
            self._wrong_key = InvalidTag
            self._ciphers[key] = AESGCM(key)
            self.has_keys = True

    def use(self, key: bytes) -> None:
        """Make a key of this keyring the primary. Raises CommandError if it is not there."""
        if key not in self._ciphers:
            raise CommandError("Requested key is not in the keyring")
        self._ciphers = {key: self._ciphers[key], **self._ciphers}

    def remove(self, key: bytes) -> None:
        """Remove a key, if it is there. Raises CommandError if it is the primary."""
        if key == self.primary:
            raise CommandError("Removing the primary key is not allowed")
        self._ciphers.pop(key, None)

    def replace(self, keys: Sequence[bytes]) -> None:
        """Replace all keys, the primary first. Raises CommandError, and then nothing changes."""
        if not (keys and self._ciphers):
            raise CommandError("encryption can be switched on or off only by a restart")
        self._ciphers = Keyring(keys)._ciphers

    def seal(
        self,
        plaintext: bytes,
        *,
        associated: bytes,
        nonce: bytes,
        key: bytes | None = None,
    ) -> bytes:
        """Encrypt, with the primary or with `key`. Return version byte, nonce, ciphertext and tag.

        `associated`: data that is not sent, but must be the same where the message is opened.
        """
        assert plaintext, "peers cannot read an empty plaintext (spec/gossip 3.4)"
        assert len(nonce) == NONCE_SIZE
        cipher = self._ciphers[key] if key else next(iter(self._ciphers.values()))
        return _VERSION_BYTE + nonce + cipher.encrypt(nonce, plaintext, associated)

    def open(self, sealed: bytes, *, associated: bytes) -> bytes:
        """Decrypt with the first key that fits.

        Raises WireError if no key does, or if `sealed` is not an encrypted message.
        """
        if len(sealed) < SEALING_OVERHEAD or sealed[0] > _UNPADDED:
            raise WireError("not an encrypted message of version 0 or 1")
        nonce = sealed[1 : 1 + NONCE_SIZE]
        ciphertext = sealed[1 + NONCE_SIZE :]
        for cipher in self._ciphers.values():
            try:
                plaintext = cipher.decrypt(nonce, ciphertext, associated)
            except self._wrong_key:
                continue
            return plaintext if sealed[0] == _UNPADDED else _unpadded(plaintext)
        raise WireError("no installed keys could decrypt the message")


def key_digest(key: bytes) -> str:
    """Return a key's SHA-256 in hexadecimal, which identifies the key without revealing it."""
    digest: str = sha256(key).hexdigest()
    return digest


def _unpadded(plaintext: bytes) -> bytes:
    padding = plaintext[-1] if plaintext else 0
    if not 1 <= padding <= min(_BLOCK, len(plaintext)):
        raise WireError("an encrypted message of version 0 with wrong padding")
    return plaintext[:-padding]
