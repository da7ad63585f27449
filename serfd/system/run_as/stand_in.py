"""The program that stands for another user's: `stand_in.py SOCKET`, or `stand_in.py LAUNCHER…`.

Its standard input is the request. It imports nothing of serfd, and little else, to stay small.
"""

import _signal as signal  # type: ignore[import-not-found]
import _socket as socket
import posix as os
import sys

SIZE_BYTES = 4
"""The request follows its size, and the two output pipes come with that."""
TERMINATE = b"T"
"""Asks for SIGTERM. The launcher sends SIGKILL when the connection closes."""
REFUSED = 126
"""The exit status if nothing was started. A shell has it for a file that it may not run."""
REFUSAL = b"serfd: run_as is refused: "
"""What precedes the reason on stderr."""

_OUTPUTS = (1, 2)
_REPLY_MAX = 8192
_NO_REPLY = b"serfd: the launcher has ended without a reply; see journalctl -u 'serfd-run-as@*'\n"


def _main(place: list[str]) -> int:
    with open(0, "rb", buffering=0) as stdin:
        request = stdin.read()
    try:
        link = _connect(place)
    except OSError as error:
        why = f"cannot use {place[0]}: {error.strerror}; see systemctl status serfd-run-as.socket"
        return _refuse(why.encode(errors="replace"))
    _send(link, request)
    status, _, reason = _reply(link).partition(b" ")
    if reason:
        return _refuse(reason)
    if not status:
        os.write(2, _NO_REPLY)
        return REFUSED
    return int(status)


def _connect(place: list[str]) -> socket.socket:
    if len(place) == 1:
        link = socket.socket(socket.AF_UNIX)
        link.connect(place[0])
        return link
    link, theirs = socket.socketpair()
    files: list[tuple[object, ...]] = [(os.POSIX_SPAWN_DUP2, theirs.fileno(), 0)]
    files += [(os.POSIX_SPAWN_OPEN, number, "/dev/null", os.O_WRONLY, 0) for number in _OUTPUTS]
    variables = {
        name: os.environ[name] for name in os.environ.keys() & {b"LANG", b"LD_LIBRARY_PATH"}
    }
    # In a group of its own, it outlives the SIGKILL for this one, and passes that on.
    os.posix_spawn(place[0], place, variables, file_actions=files, setpgroup=0)
    theirs.close()
    return link


def _send(link: socket.socket, request: bytes) -> None:
    """Send the request and the pipes, and from then on each signal that should end the program."""

    def pass_on(number: int, frame: object) -> None:
        try:  # noqa: SIM105 - contextlib is not worth its memory
            link.send(TERMINATE)
        except OSError:  # the reply is on its way
            pass

    pipes = b"".join(number.to_bytes(4, sys.byteorder) for number in _OUTPUTS)
    attached = [(socket.SOL_SOCKET, socket.SCM_RIGHTS, pipes)]
    try:
        link.sendmsg([len(request).to_bytes(SIZE_BYTES)], attached)
        link.sendall(request)
    except OSError:  # the reply says why the launcher has not read on
        return
    for number in signal.SIGTERM, signal.SIGINT, signal.SIGHUP:
        signal.signal(number, pass_on)


def _reply(link: socket.socket) -> bytes:
    """Return the launcher's line: a status, and after a space any reason for a refusal."""
    line = b""
    try:
        while not line.endswith(b"\n") and (piece := link.recv(_REPLY_MAX)):
            line += piece
    except ConnectionResetError:
        pass
    return line.rstrip()


def _refuse(why: bytes) -> int:
    os.write(2, REFUSAL + why + b"\n")
    return REFUSED


def _end_with(status: int) -> None:
    """Exit with a status; if it is negative, die of that signal."""
    if status < 0:
        if -status != signal.SIGKILL:
            signal.signal(-status, signal.SIG_DFL)
        os.kill(os.getpid(), -status)
    os._exit(status)


if __name__ == "__main__":
    _end_with(_main(sys.argv[1:]))
