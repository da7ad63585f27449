"""A serfd daemon that serves DNS for members that do not exist, and programs that ask it."""

import re
import signal
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path

from serfd.protocol.wire.envelope import Envelope
from serfd.protocol.wire.push_pull_state import PushPullState
from serfd.protocol.wire.serf_messages import encode, encode_tags
from serfd.protocol.wire.stream import seal_stream
from serfd.protocol.wire.swim_messages import NodeState, encode_push_pull
from tests.end_to_end.attacks import stream
from tests.end_to_end.processes import LIMIT

PAGE = (Path(__file__).parents[2] / "docs/plugins/dns.md").read_text()
UNPROBED = {"probe_interval": "1h"}
"""For a daemon whose members do not exist: they stay alive."""


def announce(port: int, members: Mapping[str, Mapping[str, str]], *, network: int = 1) -> None:
    """Announce members at 127.NETWORK.0.1 and so on to the agent at this gossip port."""
    states = [
        NodeState(
            name, bytes((127, network, number >> 8, number & 255)), 7946,
            encode_tags(tags, protocol=5), 1, 0, b"\1\5\2\2\5\5",
        )
        for number, (name, tags) in enumerate(members.items(), 1)
    ]  # fmt: skip
    user = encode(PushPullState(5, dict.fromkeys(members, 1), [], 1, [], 1))
    message = encode_push_pull(states, user, join=True)
    stream(port, seal_stream(message, Envelope(compress=False), calling=True, nonce=bytes))


def recipe(path: str) -> str:
    """Return the block of the page that starts with this path as a comment."""
    found = re.search(rf"^```\w+\n# {path}\n(.*?)^```$", PAGE, re.DOTALL | re.MULTILINE)
    assert found is not None, path
    return found[1]


def changed(text: str, changes: Mapping[str, str]) -> str:
    """Return the string with each of these words replaced everywhere."""
    for old, new in changes.items():
        assert old in text, old
        text = text.replace(old, new)
    return text


@contextmanager
def running(folder: Path, *argv: str) -> Iterator[None]:
    """Run a program, and end it with SIGTERM."""
    log = folder / f"{Path(argv[0]).name}.log"
    with log.open("wb") as output:
        process = subprocess.Popen(
            argv, stdin=subprocess.DEVNULL, stdout=output, stderr=output, cwd=folder
        )
    try:
        yield
        assert process.poll() is None, f"{argv[0]} has ended"
    finally:
        process.send_signal(signal.SIGTERM)
        try:
            process.wait(LIMIT)
        finally:
            process.kill()
            print(log.read_text()[-3000:])


def words(argv: Sequence[str]) -> list[str]:
    """Run a program to its end and return the words that it prints."""
    done = subprocess.run(argv, capture_output=True, text=True, timeout=LIMIT, check=False)
    assert done.returncode == 0, f"{argv}: {done.stdout}{done.stderr}"
    return done.stdout.split()
