"""`DRAINS`: the topic of the questions about drains, which every daemon answers."""

import logging

from serfd.agent.asking import Encoding, Topic
from serfd.base.errors import WireError
from serfd.protocol.wire import drain_messages as wire

_log = logging.getLogger("serfd.services")


def _encode(message: wire.Message | None) -> bytes:
    return b"" if message is None else wire.encode(message)


def _decode(payload: bytes) -> wire.Message | None:
    try:
        return wire.decode(payload)
    except WireError as error:
        _log.debug("ignoring %s", error)
        return None


_MESSAGES = Encoding(_encode, _decode)
DRAINS = Topic("~drain", _MESSAGES, _MESSAGES)
"""The topic, whose name no plugin can have. None is a message that this release cannot read."""
