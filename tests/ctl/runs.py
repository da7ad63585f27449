"""Agents for serfctl's tests, and serfctl as a process of its own."""

import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from tests.fake_agent import RecordedAgent, frames, reply

SERFCTL = [sys.executable, "-c", "import sys; from serfd.ctl.main import main; sys.exit(main())"]

KEY = "T9jncgl9mbLus+baTTa7q7nPSUrXwbDi2dhbtqir37s="
OLD_KEY = "HvY8ubRZMgafUOWvrOadwOckVa1wN3QWAo46FVKbVN8="
UNKNOWN_KEY = "kZyFABeAmc64UMTrm9XuKA1DgcnjNNLqqVQBOFBXYNs="


@contextmanager
def recorded(name: str) -> Iterator[RecordedAgent]:
    """An agent that answers as a real one once did."""
    with RecordedAgent(frames(name, "server"), hangs_up=True) as agent:
        yield agent


def started(*argv: str, **options: Any) -> subprocess.Popen[str]:
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, **options}
    return subprocess.Popen([*SERFCTL, *argv], text=True, **pipes)


def member_map(name: str, **fields: object) -> dict[str, object]:
    """A member as an agent sends it by RPC (spec/rpc 5)."""
    return {"Name": name, "Addr": b"\x0a\0\0\1", "Port": 1, "Status": "alive", "Tags": {}, **fields}


def record(seq: int, sender: str, kind: str = "ack", payload: bytes | str | None = None) -> bytes:
    """A record of a query."""
    return reply(seq, "", {"From": sender, "Payload": payload, "Type": kind})


def done(seq: int = 2) -> bytes:
    """The last record of a query."""
    return record(seq, "", "done")
