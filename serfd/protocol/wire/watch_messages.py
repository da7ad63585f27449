"""The messages of `fail_after`. Each travels in the field `Watch` of a ping.

Other agents skip `Watch` and merely ack the ping; serfd does not ack it.
"""

from itertools import islice
from typing import Any, NamedTuple, TypeAlias

from serfd.base.errors import WireError
from serfd.base.text import cut
from serfd.protocol.formats import NAMED_MAX
from serfd.protocol.wire.gomsgpack import boolean, string, u32, unpack_head
from serfd.protocol.wire.message_form import Field, Form, IfEmpty, cached


class Heartbeat(NamedTuple):
    """From a member to a watcher or a reserve, or to a node that it would like as one."""

    fail_after_ms: int
    """0: expect no heartbeats, or no more."""
    wants_offer: bool
    second: str = ""
    third: str = ""
    """The other watchers."""
    reserve_ms: int = 0
    """The sender's `fail_after`, if the receiver shall be its reserve."""


class Offer(NamedTuple):
    """The sender is able to watch the receiver."""

    flapping_ms: int
    """If not 0, the receiver fails too often, and the sender refuses it for this long."""
    zone: str = ""
    """The sender's failure domain, if it has one."""


class Inquiry(NamedTuple):
    """Is this member silent for you, too?"""

    node: str
    fail_after_ms: int = 0
    """If not 0, a receiver that does not watch the member shall ping it now, as a deputy."""


class Silence(NamedTuple):
    """The answer to an inquiry, in a ping with the same number."""

    node: str
    silent_ms: int
    """For how long the sender has been pinging the member in vain."""
    abstains: bool = False
    """The sender has not heard the member lately, so a short time is no objection."""


WatchMessage: TypeAlias = Heartbeat | Offer | Inquiry | Silence

# A form's type byte must also be its index here.
_FORMS: tuple[Form[Any], ...] = (
    Form(
        0,
        "heartbeat",
        Heartbeat,
        Field("FailAfter", u32),
        Field("WantsOffer", boolean),
        Field("Second", string),
        Field("Third", string),
        Field("Reserve", u32, IfEmpty.OMITTED),
        repeats=True,
    ),
    Form(
        1,
        "offer",
        Offer,
        Field("Flapping", u32),
        Field("Zone", string, IfEmpty.OMITTED),
        repeats=True,
    ),
    Form(2, "inquiry", Inquiry, Field("Node", string), Field("FailAfter", u32, IfEmpty.OMITTED)),
    Form(
        3,
        "silence",
        Silence,
        Field("Node", string),
        Field("Silent", u32),
        Field("Abstains", boolean, IfEmpty.OMITTED),
    ),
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


@cached
def unknown_parts(data: bytes) -> tuple[str, ...]:
    """Return a phrase for each key that `decode` has ignored in a message that it could read."""
    form = _FORMS[data[0]]
    label = form.kind.__name__.lower()
    found, _ = unpack_head(data[1:], label)
    names = (key.decode(errors="replace") for key in found if key not in form.keys)
    # A problem names `NAMED_MAX` of them; one more shows that there are others.
    return tuple(f"{label}/{cut(name, 40)} is ignored" for name in islice(names, NAMED_MAX + 1))
