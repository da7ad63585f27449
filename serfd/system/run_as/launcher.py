"""The launcher: as root, serves the one request of the connection that is its standard input.

Its reply is a line with the program's status, or with `REFUSED` and the reason. Its standard error
is its log.
"""

import _socket as socket
import os
import signal
from collections.abc import Sequence
from contextlib import ExitStack, suppress

from serfd.base.errors import ConfigError
from serfd.base.text import cut, escape_line
from serfd.system.run_as.accounts import daemon_user
from serfd.system.run_as.orders import Order, Orders
from serfd.system.run_as.paths import Paths
from serfd.system.run_as.program import Program
from serfd.system.run_as.reading import parsed_request, receive_request
from serfd.system.run_as.refusal import Refusal
from serfd.system.run_as.relay import Relay
from serfd.system.run_as.root_config import read_config, require_run_as
from serfd.system.run_as.slots import slot
from serfd.system.run_as.stand_in import REFUSED


def main(daemon: str, lock_file: str, config: Sequence[str]) -> None:
    """Serve the connection.

    Args:
        daemon: the name of the daemon's user.
        lock_file: see `slots`.
        config: the absolute paths of the configuration's files and directories.
    """
    link = socket.socket(fileno=os.dup(0))
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    os.chdir("/")
    os.umask(0o022)
    subject = "a request"
    is_check = False
    relay = None
    try:
        user = daemon_user(daemon, link)
        content, outputs = receive_request(link)
        paths = Paths(user)
        top = read_config(config, paths)
        require_run_as(top)  # before the parser, which a request can keep busy
        request = parsed_request(content)
        subject = f"[plugins.{cut(request.table)}]"
        orders = Orders(top, request.table, user, paths)
        is_check = request.kind == "check"
        if is_check:
            orders.check(request.fields["commands"])
            paths.check_installation()
            reply = "0"
        else:
            order = orders.find(request)
            subject += f" {order.label} as {order.user.pw_name}"
            paths.check_installation()  # last, since the steps before may import more
            queues = [[*config, request.table, *queue] for queue in order.queues]
            with ExitStack() as after_slot, slot(lock_file, queues, order.concurrency):
                relay = Relay(outputs)
                after_slot.callback(relay.flush)
                reply = str(_run(order, relay, link, subject))
    except (ConfigError, OSError) as error:
        _log(f"{subject}: refused: {error}")
        why = str(error)
        if is_check and isinstance(error, Refusal) and error.named_path:
            why = f"a command names {error.named_path}, but {why}"
        reply = f"{REFUSED} {escape_line(why)}"
    with suppress(OSError):  # the stand-in has gone
        link.sendall(f"{reply}\n".encode())
    if relay is not None:
        relay.wait()
    # An unread socket in the connection could make `close` linger, but not the process's exit.
    link.detach()


def _run(order: Order, relay: Relay, link: socket.socket, subject: str) -> int:
    program = Program(order, link)
    if program.is_called_off:
        _log(f"{subject}: called off before its start")
        return -signal.SIGTERM
    pid = program.start(relay.outputs, on_sigterm=relay.stop_waiting)
    _log(f"{subject}: started as process {pid}")
    status = program.wait()
    _log(f"{subject}: ended with {f'exit status {status}' if status >= 0 else f'signal {-status}'}")
    return status


def _log(line: str) -> None:
    with suppress(OSError):  # the journal may have stopped, as the host shuts down
        os.write(2, f"{escape_line(line)}\n".encode())
