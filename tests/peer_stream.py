"""Streams as a Serf agent writes them: unlike serfd, it compresses even short messages."""

from serfd.protocol.wire.envelope import compressed
from serfd.protocol.wire.stream import STREAM_COMPRESS_MAX, seal_stream


def seal_as_peer(body, envelope, **options):
    """Compress a message if the envelope says so and that is quick, and then seal it."""
    if envelope.compress and len(body) <= STREAM_COMPRESS_MAX:
        body = compressed(body)
    return seal_stream(body, envelope, **options)
