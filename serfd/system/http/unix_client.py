"""`UnixHttp`: requests to a local daemon's API on a unix socket, whose responses may be endless."""

from typing import Any

import h11
from twisted.internet.error import ConnectError
from twisted.internet.protocol import ClientCreator

from serfd.system.http.response import BadResponse
from serfd.system.net.dial import Stream


class UnixHttp:
    """An HTTP server on a unix socket. Each request has a connection of its own.

    All methods raise OSError. None limits its time: cancel the Deferred that runs it.
    """

    def __init__(self, reactor: Any, path: str) -> None:
        self._reactor = reactor
        self._path = path

    async def get(self, target: str) -> StreamedResponse:
        """Send a request for a path and query; return its response when the headers have come."""
        connection = h11.Connection(h11.CLIENT)
        headers = [("Host", "localhost"), ("User-Agent", "serfd"), ("Connection", "close")]
        try:
            events = h11.Request(method="GET", target=target, headers=headers), h11.EndOfMessage()
        except h11.LocalProtocolError, UnicodeError:
            raise ValueError("the target is not valid in HTTP") from None
        try:
            stream = await ClientCreator(self._reactor, Stream).connectUNIX(self._path, None)
        except ConnectError as error:
            raise OSError(error.osError, error.args[0] or str(error)) from None
        response = StreamedResponse(stream, connection)
        try:
            stream.write(b"".join(connection.send(event) or b"" for event in events))
            await response.read_headers()
        except BaseException:
            response.close()
            raise
        return response


class StreamedResponse:
    """A response whose body is still arriving. Read it without a pause, and then close it."""

    def __init__(self, stream: Stream, connection: h11.Connection) -> None:
        self._stream = stream
        self._connection = connection
        self.status = 0
        """The HTTP status."""

    async def read_headers(self) -> None:
        """For `UnixHttp`: wait for the status of the final response."""
        event = await self._next_event()
        while not isinstance(event, h11.Response):
            event = await self._next_event()
        self.status = event.status_code

    async def read(self) -> bytes:
        """Return the next bytes of the body; none at its end."""
        while self._connection.their_state is h11.SEND_BODY:
            event = await self._next_event()
            if isinstance(event, h11.Data) and event.data:
                return bytes(event.data)
        return b""

    async def read_all(self, size_max: int) -> bytes:
        """Return the rest of the body, which must not be longer than `size_max` bytes."""
        body = bytearray()
        while data := await self.read():
            body += data
            if len(body) > size_max:
                raise BadResponse(f"the response is longer than {size_max:,} bytes")
        return bytes(body)

    def close(self) -> None:
        """Close the connection."""
        self._stream.close()

    async def _next_event(self) -> object:
        try:
            while (event := self._connection.next_event()) is h11.NEED_DATA:
                self._connection.receive_data(await self._stream.read())
        except h11.RemoteProtocolError:
            _, is_closed = self._connection.trailing_data
            why = "the connection was closed" if is_closed else "the response is not valid HTTP"
            raise BadResponse(why) from None
        return event
