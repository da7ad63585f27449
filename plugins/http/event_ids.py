"""`EventIds`: names for user events that outlast a reload and a restart.

Members identify an event by a hash of its name and payload. A client that may not see the payload
could test guesses against that hash, so an id has it only hashed again, with a secret key.
"""

import os
import re
from hashlib import blake2b

from serfd.hooks import Agent, Struct
from serfd.hooks._bundled import state_file

_ID = re.compile(r"([0-9]{1,20})\.[0-9a-f]{16}")


class _Stored(Struct):
    key: bytes

    def __post_init__(self) -> None:
        if not 16 <= len(self.key) <= blake2b.MAX_KEY_SIZE:
            raise ValueError(f"its key has {len(self.key)} bytes, expected 16 to 64")


class EventIds:
    """An id is `LTIME.HASH`, and holds only on this member."""

    def __init__(self, agent: Agent) -> None:
        """Take the key from before a reload, or else from the file, or else make one."""
        self._agent = agent
        loss = "a restart of serfd will end the links to outcomes"
        self._file = state_file(agent, "event-ids.json", lambda: _Stored(self._key), loss=loss)
        stored = self._file.read(_Stored)
        self._key: bytes = agent.take_over() or (stored.key if stored else os.urandom(16))
        if stored != _Stored(self._key):
            self._file.save_soon()

    def id_of(self, digest: bytes) -> str:
        """Return the id of the event with this digest, which begins with its Lamport time."""
        hashed = blake2b(digest, key=self._key, digest_size=8).hexdigest()
        return f"{int.from_bytes(digest[:8])}.{hashed}"

    async def stop(self) -> None:
        """Leave the key to the plugin's successor."""
        self._agent.hand_over(self._key)
        await self._file.stop()


def ltime_in(identity: str) -> int | None:
    """Return the Lamport time in an id; None if it has another form."""
    found = _ID.fullmatch(identity)
    return int(found[1]) if found else None
