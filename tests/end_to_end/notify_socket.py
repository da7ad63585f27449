"""Stands in for systemd, to which a daemon reports that it has joined and its plugins run."""

import socket

from tests.end_to_end.processes import until


class Systemd:
    """The socket of systemd, and the messages that it received."""

    def __init__(self, address: str) -> None:
        self.address = address
        self.received: list[list[str]] = []
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        self._socket.bind("\0" + address[1:] if address.startswith("@") else address)
        self._socket.setblocking(False)

    def messages(self) -> list[list[str]]:
        """Return all messages so far, each as a list of lines."""
        while True:
            try:
                self.received.append(self._socket.recv(65536).decode().split("\n"))
            except BlockingIOError:
                return self.received

    def wait(self, line: str, *, times: int = 1) -> None:
        until(
            f"systemd receives {line!r} {times} times",
            lambda: sum(line in message for message in self.messages()) >= times,
        )

    def close(self) -> None:
        self._socket.close()
