"""Key queries: how a node answers one, and how the answers of all nodes are counted.

Serf's internal queries install, use, remove and list keys (spec/serf 12.1).
"""

import base64
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import KW_ONLY, dataclass
from typing import NamedTuple

from serfd.base.errors import CommandError, WireError
from serfd.events import QueryAnswer, QueryDone
from serfd.protocol.wire.sealing import Keyring, key_digest
from serfd.protocol.wire.serf_messages import (
    KEY_REQUEST,
    KEY_RESPONSE,
    KeyRequest,
    KeyResponse,
    QueryResponse,
    decode,
    encode,
)

INSTALL = "_serf_install-key"
USE = "_serf_use-key"
REMOVE = "_serf_remove-key"
LIST = "_serf_list-keys"
KEY_QUERIES = (INSTALL, USE, REMOVE, LIST)
NO_KEYRING = "No keyring to modify (encryption not enabled)"
NO_KEYS = "Keyring is empty (encryption not enabled)"
_BASE64 = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/"
_PAD = ord("=")
_NEWLINES = b"\r\n"
KEYS_MAX = 64
"""Keys in a keyring; peers cannot install more. A cluster that changes its key has two or three."""
TRUNCATED_MAX = 40
"""Keys in a list that was truncated, as in Serf."""
FINGERPRINTS_MAX = 8
"""Keys whose fingerprints a node with `keys_from_file_only` reports."""
FILE_ONLY = "this node takes keys only from its keyring_file: edit that file, and reload serfd"


class KeyResult(NamedTuple):
    """The outcome of a key command over all members."""

    messages: dict[str, str]
    """By node: its error or warning, if there is one."""
    keys: dict[str, int]
    """By key in base64: how many nodes have it. Empty unless keys were listed."""
    nodes: int
    """How many members were alive when the query was sent, plus any others that answered."""
    errors: int
    """How many nodes reported failure."""
    responses: int
    error: str
    """Empty if every node succeeded."""


def apply_key_query(query: str, payload: bytes, keyring: Keyring) -> KeyResponse:
    """Change this node's keyring as a key query requests, and return the answer."""
    if not keyring.keys:
        return refusal(NO_KEYS if query == LIST else NO_KEYRING)
    if query == LIST:
        keys = [base64.b64encode(key).decode() for key in keyring.keys]
        return KeyResponse(result=True, message="", keys=keys, primary_key=keys[0])
    try:
        request = decode(payload, [KEY_REQUEST])
    except WireError:
        # An empty payload crashes a real agent.
        return refusal("")
    assert isinstance(request, KeyRequest)
    try:
        if query == INSTALL:
            if len(keyring) >= KEYS_MAX and request.key not in keyring.keys:
                return refusal(f"the keyring holds {KEYS_MAX} keys, no more may be installed")
            keyring.add(request.key)
        elif query == USE:
            keyring.use(request.key)
        else:
            keyring.remove(request.key)
    except CommandError as error:
        return refusal(str(error))
    return KeyResponse(result=True, message="", keys=[], primary_key="")


def answer_without_keys(query: str, keyring: Keyring) -> KeyResponse:
    """Return the answer of a node with `keys_from_file_only`: it changes and reveals no key."""
    if query != LIST:
        return refusal(FILE_ONLY)
    message = f"keys from file only: {fingerprints(keyring.keys)}"
    return KeyResponse(result=True, message=message, keys=[], primary_key="")


def fingerprints(keys: Sequence[bytes]) -> str:
    """Name keys by the start of their SHA-256, like `374708ff (primary), 630dcd29`."""
    names = [key_digest(key)[:8] for key in keys[:FINGERPRINTS_MAX]]
    names[0] += " (primary)"
    if len(keys) > len(names):
        names.append(f"and {len(keys) - len(names)} more")
    return ", ".join(names)


def refusal(why: str) -> KeyResponse:
    """Return the answer of a node that refuses a change."""
    return KeyResponse(result=False, message=why, keys=[], primary_key="")


def truncated(response: KeyResponse, empty: QueryResponse, limit: int) -> QueryResponse:
    """Return a query's answer of at most `limit` bytes: keys that do not fit are left out.

    `empty`: the answer without its payload.
    """
    answer = empty._replace(payload=encode(response))
    count = len(response.keys)
    listed = min(TRUNCATED_MAX, count)
    while len(encode(answer)) > limit and listed:
        message = f"truncated key list response, showing first {listed} of {count} keys"
        shorter = response._replace(keys=response.keys[:listed], message=message)
        answer = empty._replace(payload=encode(shorter))
        listed -= 1
    return answer


@dataclass(eq=False, repr=False)
class KeyChange:
    """Counts the answers to one key query of this node; it is the query's `Asker`."""

    nodes: int
    """How many members are alive, each of which should answer."""
    report: Callable[[KeyResult], None]
    """Gets the result when the query has ended."""
    _: KW_ONLY
    is_awaited: Callable[[str], bool] = lambda name: True
    """Says whether a member is one of those `nodes`."""

    def __post_init__(self) -> None:
        self._messages: dict[str, str] = {}
        self._keys: Counter[str] = Counter()
        self._errors = 0
        self._responses = 0

    def answered(self, answer: QueryAnswer) -> None:
        self._responses += 1
        if not self.is_awaited(answer.sender):
            # The answer of a leaving or new member must not stand in for one that is missing.
            self.nodes += 1
        try:
            response = decode(answer.payload, [KEY_RESPONSE])
        except WireError as error:
            self._errors += 1
            self._messages[answer.sender] = f"Failed to decode key query response: {error}"
            return
        assert isinstance(response, KeyResponse)
        if response.message:
            self._messages[answer.sender] = response.message
        if not response.result:
            self._errors += 1
        self._keys.update(response.keys)

    @property
    def has_enough(self) -> bool:
        """Whether every node has answered."""
        return self._responses >= self.nodes

    def over(self, done: QueryDone) -> None:
        error = ""
        if self._errors:
            error = f"{self._errors}/{self.nodes} nodes reported failure"
        elif self._responses != self.nodes:
            error = f"{self._responses}/{self.nodes} nodes reported success"
        self.report(
            KeyResult(
                self._messages, dict(self._keys), self.nodes, self._errors, self._responses, error
            )
        )


def decode_base64(key: str) -> bytes:
    """Decode a key as users write it.

    Raises CommandError in the words of Go, with the position that Go would name.
    """
    data = key.encode("utf-8", "surrogateescape")
    in_group = 0
    for position, char in enumerate(data):
        if char in _BASE64:
            in_group = (in_group + 1) % 4
        elif char not in _NEWLINES:
            if char != _PAD or in_group < 2:
                raise _illegal(position)
            _check_padding(data, position + 1, wanted=in_group == 2)
            in_group = 0
            break
    if in_group:
        raise _illegal(len(data) - in_group)
    return base64.b64decode(data)


def _check_padding(data: bytes, start: int, *, wanted: bool) -> None:
    """Check what follows the first `=`: a second one if `wanted`, then only newlines."""
    for position in range(start, len(data)):
        if data[position] in _NEWLINES:
            continue
        if not wanted:
            raise _illegal(position)
        if data[position] != _PAD:
            raise _illegal(position - 1)
        wanted = False
    if wanted:
        raise _illegal(len(data))


def _illegal(position: int) -> CommandError:
    return CommandError(f"illegal base64 data at input byte {position}")
