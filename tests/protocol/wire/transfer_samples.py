"""Sample differences between two versions of a member's services."""

import zlib

import msgpack

from serfd.protocol.wire.service_transfers import (
    NO_BASE,
)


def difference(*pieces, base=NO_BASE):
    return [base, zlib.compress(msgpack.packb(pieces))]


DIFFERENCE = msgpack.packb([difference(0, 2, 1)])
"""An answer from which fuzzing starts."""
