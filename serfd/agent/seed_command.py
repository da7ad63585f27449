"""`exec=COMMAND` in a join list: addresses that a program prints."""

from typing import Any

from twisted.internet.process import reapAllProcesses

from serfd.base.text import cut
from serfd.base.user_files import SIZE_MAX, decode
from serfd.config.durations import Seconds
from serfd.config.redaction import redacted
from serfd.system.net.alarm import repeat
from serfd.system.net.resolve import ADDRESSES_MAX
from serfd.system.subprocesses.process import LookUp, inherited_environment, last_lines, run_process
from serfd.system.tasks import Tasks

TIMEOUT = Seconds(30.0)

_REAP_INTERVAL = 0.1


async def printed_addresses(reactor: Any, command: str, look_up: LookUp) -> list[str]:
    """Run a shell command, and return the words of its output.

    Raises ValueError, which does not repeat the command, because it may contain credentials.
    """
    # In an application's asyncio loop, nothing tells Twisted that a child has ended.
    reaping = Tasks()
    _ = reaping.start(repeat(reactor, _REAP_INTERVAL, reapAllProcesses), "Reaping a command")
    try:
        result = await run_process(
            reactor,
            ("/bin/sh", "-c", command),
            env=inherited_environment(),
            timeout=TIMEOUT,
            output_max=SIZE_MAX + 1,
            look_up=look_up,
        )
    except OSError as error:
        raise ValueError(f"cannot run it: {error.strerror}") from None
    finally:
        reaping.close()
    if result.timed_out:
        raise ValueError(f"it took longer than {TIMEOUT:g} s")
    words = decode(result.stdout).replace(",", " ").split()
    if result.status or not words:
        why = result.status_text if result.status else "it printed no address"
        last_line = list(last_lines(result.stderr))[-1:]  # it may quote the command's arguments
        raise ValueError(": ".join([why, *(cut(redacted(line)) for line in last_line)]))
    return list(dict.fromkeys(words))[:ADDRESSES_MAX]
