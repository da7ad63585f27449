"""A web server and its clients, to count the requests that planned work loses.

    python3.15 http_load.py serve PORT [SECONDS_TO_START [STATUS]]
    python3.15 http_load.py send HOST PORT RATE
    python3.15 http_load.py browse HOST PORT BROWSERS

With DATABASE=HOST in its environment, the server needs port 5432 of that host: without it, the
server crashes at its start, and later answers with status 503. While the file /disk-is-full exists,
it answers with 500.

It needs only the standard library. The clients keep their connections alive, every second request
is a POST, and none is ever repeated. With `send`, requests begin on schedule, on a new connection
if all others are busy. A browser has one connection, and pauses after each request. Each request
prints a line: its start, duration, outcome and method. After SIGTERM no more begin, and the program
ends when the last one has.
"""

import asyncio
import os
import signal
import socket
import sys
import time
from collections import deque
from contextlib import suppress
from itertools import count
from random import Random
from typing import NamedTuple

REQUEST_TIME = 0.05
"""Seconds that the server works on a request."""
PATIENCE = 10.0
"""Seconds after which a client gives a request up."""
PAUSE = (1.0, 25.0)
"""The least and the most seconds for which a browser pauses."""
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
                if os.path.exists("/disk-is-full"):
                    code = 500
                writer.write(b"HTTP/1.1 %d OK\r\nContent-Length: 2\r\n\r\nok" % code)
                if headers.get("connection") == "close":
                    break
        except asyncio.IncompleteReadError, ConnectionError:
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


async def exchange(host, port, idle, method):
    """Send a request on the oldest connection of `idle`, or a new one, and return the status."""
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


async def request(host, port, idle, number):
    """Make a client's request of this number, and print its line."""
    began, method = time.monotonic(), "POST" if number % 2 else "GET"
    try:
        outcome = await asyncio.wait_for(exchange(host, port, idle, method), PATIENCE)
    except (OSError, asyncio.IncompleteReadError) as error:
        outcome = type(error).__name__
    print(f"{began:.6f} {time.monotonic() - began:.3f} {outcome} {method}", flush=True)


async def send(host, port, rate):
    idle, running, stopped = deque(), set(), asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stopped.set)
    start = time.monotonic()
    for number in count():
        if stopped.is_set():
            break
        running.add(task := asyncio.create_task(request(host, port, idle, number)))
        task.add_done_callback(running.discard)
        await asyncio.sleep(start + number / rate - time.monotonic())
    await asyncio.gather(*running)


async def browse(host, port, browsers):
    stopped = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stopped.set)

    async def browser(random):
        idle = deque()
        for number in count():
            await request(host, port, idle, number)
            with suppress(TimeoutError):
                await asyncio.wait_for(stopped.wait(), random.uniform(*PAUSE))
                return

    await asyncio.gather(*(browser(Random(seed)) for seed in range(browsers)))


def requests_in(output):
    """Return each `Request` in the output of `send`."""
    lines = (line.split() for line in output.split("\n")[:-1])
    return [Request(float(began), float(seconds), *rest) for began, seconds, *rest in lines]


if __name__ == "__main__":
    if sys.argv[1] == "serve":
        asyncio.run(serve(int(sys.argv[2]), *map(float, sys.argv[3:])))
    elif sys.argv[1] == "browse":
        asyncio.run(browse(sys.argv[2], int(sys.argv[3]), int(sys.argv[4])))
    else:
        asyncio.run(send(sys.argv[2], int(sys.argv[3]), float(sys.argv[4])))
