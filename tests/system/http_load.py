"""A web server and its clients, to count the requests that planned work loses.

    python3 http_load.py serve PORT [SECONDS_TO_START [STATUS]]
    python3 http_load.py send HOST PORT RATE

With DATABASE=HOST in its environment, the server needs port 5432 of that host: without it, the
server crashes at its start, and later answers with status 503.

It needs only the standard library. The clients keep their connections alive, every second request
is a POST, and none is ever repeated. Requests begin on schedule, on a new connection if all others
are busy. Each prints a line: its start, duration, outcome and method. After SIGTERM no more begin,
and the program ends when the last one has.
"""

import asyncio
import os
import signal
import socket
import sys
import time
from collections import deque
from itertools import count
from typing import NamedTuple

REQUEST_TIME = 0.05
"""Seconds that the server works on a request."""
PATIENCE = 10.0
"""Seconds after which a client gives a request up."""
BODY = b"x" * 200


class Request(NamedTuple):
    began: float
    """In `time.monotonic()`."""
    seconds: float
    outcome: str
    """The status of the response, or the name of the error."""
    method: str


async def read_message(reader):
    """Return the first line and the headers of a message, after reading its body too."""
    first, *lines = (await reader.readuntil(b"\r\n\r\n")).decode().lower().split("\r\n")
    headers = dict(line.split(": ", 1) for line in lines if line)
    await reader.readexactly(int(headers.get("content-length", 0)))
    return first, headers


async def has_database():
    """Whether the server's database accepts a connection, if the server needs one."""
    try:
        if host := os.environ.get("DATABASE"):
            _, writer = await asyncio.open_connection(host, 5432)
            writer.close()
    except OSError:
        return False
    return True


async def serve(port, start_time=0.0, status=200):
    """Like many applications, it starts slowly, and drops its requests when it is told to end.

    `status` is that of all responses but those for /health.
    """

    async def answer(reader, writer):
        try:
            while True:
                first, headers = await read_message(reader)
                is_check = "/health" in first
                if not is_check:
                    await asyncio.sleep(REQUEST_TIME)
                code = 200 if is_check else status
                if not await has_database():
                    code = 503
                writer.write(b"HTTP/1.1 %d OK\r\nContent-Length: 2\r\n\r\nok" % code)
                if headers.get("connection") == "close":
                    break
        except (asyncio.IncompleteReadError, ConnectionError):
            pass
        writer.close()

    if not await has_database():
        sys.exit("cannot connect to the database")
    await asyncio.sleep(start_time)
    server = await asyncio.start_server(answer, "0.0.0.0", port, backlog=1024)
    await server.serve_forever()


def is_open(writer):
    """Whether an idle connection is still open; common clients look before they send."""
    if writer.is_closing():
        return False
    with writer.get_extra_info("socket").dup() as peek:
        try:
            peek.recv(1, socket.MSG_PEEK | socket.MSG_DONTWAIT)
        except BlockingIOError:
            return True
        except OSError:
            pass
    return False


async def send(host, port, rate):
    idle, running, stopped = deque(), set(), asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stopped.set)

    async def exchange(method):
        while idle and not is_open(idle[0][1]):
            idle.popleft()[1].close()
        reader, writer = idle.popleft() if idle else await asyncio.open_connection(host, port)
        body = BODY if method == "POST" else b""
        head = f"{method} / HTTP/1.1\r\nHost: web\r\nContent-Length: {len(body)}\r\n\r\n"
        try:
            writer.write(head.encode() + body)
            first, headers = await read_message(reader)
        except BaseException:
            writer.close()
            raise
        if headers.get("connection") == "close":
            writer.close()
        else:
            idle.append((reader, writer))
        return first.split()[1]

    async def request(method):
        began = time.monotonic()
        try:
            outcome = await asyncio.wait_for(exchange(method), PATIENCE)
        except (OSError, asyncio.IncompleteReadError) as error:
            outcome = type(error).__name__
        print(f"{began:.6f} {time.monotonic() - began:.3f} {outcome} {method}", flush=True)

    start = time.monotonic()
    for number in count():
        if stopped.is_set():
            break
        running.add(task := asyncio.create_task(request("POST" if number % 2 else "GET")))
        task.add_done_callback(running.discard)
        await asyncio.sleep(start + number / rate - time.monotonic())
    await asyncio.gather(*running)


def requests_in(output):
    """Return each `Request` in the output of `send`."""
    lines = (line.split() for line in output.split("\n")[:-1])
    return [Request(float(began), float(seconds), *rest) for began, seconds, *rest in lines]


if __name__ == "__main__":
    if sys.argv[1] == "serve":
        asyncio.run(serve(int(sys.argv[2]), *map(float, sys.argv[3:])))
    else:
        asyncio.run(send(sys.argv[2], int(sys.argv[3]), float(sys.argv[4])))
