"""The messages of `fail_after`. Each travels in the field `Watch` of a ping.

Other agents skip that field and merely ack the ping. serfd does not ack it.
"""

from typing import Any, NamedTuple, TypeAlias

from serfd.errors import WireError
from serfd.wire.gomsgpack import boolean, string, u32
from serfd.wire.message_form import Field, Form


class Heartbeat(NamedTuple):
    """From a member to a watcher, or to a node that it would like as one."""

    fail_after_ms: int
    """0: do not watch me, or no longer."""
    wants_offer: bool
    second: str = ""
    third: str = ""
    """The other watchers."""


class Offer(NamedTuple):
    """The sender is able to watch the receiver."""

    flapping_ms: int
    """If not 0, the receiver fails too often, and should do without watchers for this long."""


class Inquiry(NamedTuple):
    """From one watcher to another: is this member silent for you, too?"""

    node: str


class Silence(NamedTuple):
    """The answer to an inquiry, in a ping with the same number."""

    node: str
    silent_ms: int
    """For how long the sender has been pinging the member in vain."""


WatchMessage: TypeAlias = Heartbeat | Offer | Inquiry | Silence

_FORMS: tuple[Form[Any], ...] = (
    Form(
        0,
        "heartbeat",
        Heartbeat,
        Field("FailAfter", u32),
        Field("WantsOffer", boolean),
        Field("Second", string),
        Field("Third", string),
        repeats=True,
    ),
    Form(1, "offer", Offer, Field("Flapping", u32)),
    Form(2, "inquiry", Inquiry, Field("Node", string)),
    Form(3, "silence", Silence, Field("Node", string), Field("Silent", u32)),
)
_ENCODERS = {form.kind: form.encode for form in _FORMS}


def encode(message: WatchMessage) -> bytes:
    """The bytes of a message, type byte included."""
    return _ENCODERS[type(message)](message)


def decode(data: bytes) -> WatchMessage:
    """Read a message. Raises WireError."""
    if not data or data[0] >= len(_FORMS):
        raise WireError(f"a watch message of unknown type {data[:1].hex()}")
    message: WatchMessage = _FORMS[data[0]].decode(data[1:])
    return message
