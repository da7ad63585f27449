"""A listening port on a unix socket, which removes the socket's file at the end."""

import os
import socket
import stat
from typing import Any

from twisted.internet import tcp, unix
from twisted.internet.interfaces import IProtocolFactory
from twisted.python.failure import Failure

from serfd.system.net.sockets import BACKLOG, BoundSocket, remove_socket


class UnixPort(unix.Port):
    """Listens on a socket that `bind_unix` bound, and removes its file at the end.

    Twisted's own port would make the file accessible to everybody. At the end it would remove the
    file even if it belongs to another socket by then, and fail if the file is missing.
    """

    def __init__(
        self,
        bound: socket.socket,
        factory: IProtocolFactory,
        reactor: Any,
        *,
        keeps_file: bool = False,
    ) -> None:
        """Take over `bound`, which the caller must not use any more.

        With `keeps_file`, the socket's file stays when the port closes.
        """
        path = bound.getsockname()
        self._path = path
        file = os.lstat(path)
        self._file = None if keeps_file else file
        mode = stat.S_IMODE(file.st_mode)
        super().__init__(path, factory, backlog=BACKLOG, mode=mode, reactor=reactor)
        self._bound = BoundSocket(bound)

    def createInternetSocket(self) -> Any:
        """Return the socket that was taken over."""
        return self._bound

    def connectionLost(self, reason: Failure) -> None:
        """Remove the socket's file after the port was closed."""
        if self._file is not None:
            remove_socket(self._path, self._file)
        tcp.Port.connectionLost(self, reason)
