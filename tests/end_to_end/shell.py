"""Types the commands of the README in their order, in one shell that has job control."""

import re
import shlex
import subprocess
from collections.abc import Sequence
from functools import partial
from pathlib import Path

from tests.end_to_end.pages import COMMAND, SAVED, Block, comparable
from tests.end_to_end.processes import LIMIT, until, until_is

# A job in the background may write after this line.
_ENDED = re.compile(r"(.*?)\n\[exit status (\d+)\]\n", re.DOTALL)


class Shell:
    """One bash, which keeps its directory, variables and jobs from command to command."""

    def __init__(self, prefix: Sequence[str], screen: Path) -> None:
        """`prefix` begins a command that runs on the reader's machine; `screen` gets the output."""
        self._screen = screen
        with screen.open("wb") as output:
            self._bash = subprocess.Popen(
                [*prefix, "bash", "-o", "pipefail"], stdin=subprocess.PIPE, stdout=output,
                stderr=output, start_new_session=True, text=True,
            )  # fmt: skip
        # Without job control, a program in the background would ignore SIGINT.
        self.type("set -m; trap 'kill -KILL $(jobs -p); wait' EXIT")

    def follow(self, block: Block, *, limit: float = LIMIT) -> None:
        """Type a block's commands, wait for the output that it shows, or save it as a file."""
        if block.language == "sh":
            for line in block.text.splitlines():
                self.type(line, limit=limit)
        elif block.language == "console":
            for command, output in COMMAND.findall(block.text):
                until_is(command, partial(self._shows, command), (0, comparable(output)))
        else:
            file = SAVED.search(block.before)
            assert file, f"the page does not say what to do with {block.text}"
            self.type(f"printf %s {shlex.quote(block.text)} > {file[1]}")

    def type(self, command: str, *, limit: float = LIMIT) -> str:
        """Run a command, which must succeed, and return its output."""
        status, output = self._run(command, limit)
        assert status == 0, f"exit status {status}: {command}\n{output}"
        return output

    def close(self) -> None:
        """End the shell and its jobs, and print what it has shown."""
        print(self._screen.read_text())
        self._bash.communicate(timeout=LIMIT)

    def _shows(self, command: str) -> tuple[int, list[str]]:
        status, output = self._run(command, LIMIT)
        return status, comparable(output)

    def _run(self, command: str, limit: float) -> tuple[int, str]:
        start = len(self._screen.read_text())
        assert self._bash.stdin is not None
        self._bash.stdin.write(f"{command}\nprintf '\\n[exit status %d]\\n' $?\n")
        self._bash.stdin.flush()
        ended = until(
            f"{command} ends", lambda: _ENDED.match(self._screen.read_text(), start), limit=limit
        )
        return int(ended[2]), ended[1]
