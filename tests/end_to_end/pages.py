"""Runs the commands of a page of the documentation in their order, as a reader would type them."""

import os
import re
import signal
import subprocess
from collections.abc import Mapping
from contextlib import closing, suppress
from itertools import dropwhile, takewhile
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple

from tests.end_to_end.hosts import Host
from tests.end_to_end.notify_socket import Systemd
from tests.end_to_end.processes import BIN, LIMIT, until, until_is

DOCS = Path(__file__).parents[2] / "docs"
COMMAND = re.compile(r"^\$ ((?:.*\\\n)*.*)\n((?:(?!\$ ).*\n)*)", re.MULTILINE)
SAVED = re.compile(r"\bas\s+`([^`]+)`:\s*$")
ADDED = re.compile(r"\bto\s+the\s+end\s+of\s+`([^`]+)`:\s*$")
"""What stands before the content of a file."""
_ID = re.compile(r"\b[0-9a-f]{8,}(?:-[0-9a-f]+)?\b")
_AGE = re.compile(r"(?<=  )\d+s  +")
_TIME_OR_MEASURED = re.compile(r"\d{4}-\d\d-\d\dT[\d:.]+Z|(?<![\d.])\d+\.\d+(?![\d.])")


class Block(NamedTuple):
    """A code block, and the text before it."""

    before: str
    language: str
    text: str


class Reader:
    """Somebody who follows a page, on a machine with a network of its own.

    Default ports are therefore free, and the addresses of the page can exist.
    """

    def __init__(self, folder: Path, host: Host | None = None) -> None:
        self.host = host or Host()
        self.folder = folder
        path = f"{BIN}{os.pathsep}{os.environ['PATH']}"
        self.env = {**os.environ, "HOME": str(folder), "PATH": path, "PYTHONUNBUFFERED": "1"}
        self._shell = [*self.host.prefix, f"--wd={folder}", "bash", "-e"]
        self._terminals: list[tuple[subprocess.Popen[bytes], Path]] = []
        self._seed = ""
        self._ids: dict[str, str] = {}
        """What stands here for the ids on the page."""

    def start(self, name: str, address: str, config: str) -> None:
        """Start a node with these settings, which joins the first one. `serfctl` asks that one."""
        settings = f'node_name = "{name}"\nbind = "{address}"\nstate_dir = "{self.folder / name}"\n'
        if self._seed:
            settings += f'start_join = ["{self._seed}"]\nrpc_addr = "{address}:7373"\n'
        self._seed = self._seed or address
        (self.folder / f"{name}.toml").write_text(settings + config)
        self.host.ip(f"addr add {address}/32 dev lo")
        self.type(f"serfd --config {name}.toml & echo $! > {name}.pid; wait $!")

    def follow(
        self,
        page: str,
        *,
        skipped: Mapping[str, str],
        here: Mapping[str, str] | None = None,
        after: str = "",
        before: str = "\0",
    ) -> None:
        """Run each command of a page, and save each file that its text says to save.

        Args:
            page: its path below docs/.
            skipped: how the blocks begin that are not run, and why not.
            here: what is different on this machine, such as a directory, by its name on the page.
            after: a text of the page; the blocks before it are left out.
            before: a text of the page; the blocks after it are left out.
        """
        left = set(skipped)
        steps = list(dropwhile(lambda it: after not in it.before, blocks(page)))
        assert steps, f"{page} has no block after {after!r}"
        for block in takewhile(lambda step: before not in step.before, steps):
            begins = next((start for start in skipped if block.text.startswith(start)), None)
            if begins is not None:
                left.discard(begins)
                continue
            text, introduction = block.text, block.before
            for there, name in (here or {}).items():
                text = text.replace(there, name)
                introduction = introduction.replace(there, name)
            if block.language == "sh":
                self.type(text)
            elif block.language == "console":
                self.see(text)
            elif file := SAVED.search(introduction):
                path = self.folder / file[1]
                path.parent.mkdir(exist_ok=True)
                path.write_text(text)
            elif file := ADDED.search(introduction):
                with (self.folder / file[1]).open("a") as existing:
                    existing.write(f"\n{text}")
        assert not left, f"{page} does not have these blocks any more"

    def type(self, commands: str) -> None:
        """Run commands to their end, which must succeed; or in a new terminal if they stay."""
        foreground = [line for line in commands.splitlines() if not line.endswith("&")]
        if any(line.startswith("serfd ") for line in foreground):
            self._run_serfd(commands)
            return
        shell, screen = self._open_terminal(commands, self.env)
        if any(line.startswith("python3 -m http.server") for line in foreground):
            until(f"it listens: {commands}", lambda: "Serving HTTP" in screen.read_text())
        else:
            assert shell.wait(LIMIT) == 0, f"{commands}\n{screen.read_text()}"

    def _run_serfd(self, commands: str) -> None:
        """Start serfd and wait until its plugins run, which no line of its log says."""
        # The test's own folder may be too long for the path of a socket.
        with TemporaryDirectory() as folder, closing(Systemd(f"{folder}/notify")) as systemd:
            env = {**self.env, "NOTIFY_SOCKET": systemd.address}
            shell, screen = self._open_terminal(commands, env)

            def is_ready() -> bool:
                assert shell.poll() is None, f"{commands}\n{screen.read_text()}"
                return any("READY=1" in message for message in systemd.messages())

            until(f"it is ready: {commands}", is_ready)

    def _open_terminal(
        self, commands: str, env: Mapping[str, str]
    ) -> tuple[subprocess.Popen[bytes], Path]:
        screen = self.folder / f"terminal-{len(self._terminals)}"
        with screen.open("wb") as output:
            shell = subprocess.Popen(
                self._shell, stdin=subprocess.PIPE, stdout=output, stderr=output, env=env,
                start_new_session=True,
            )  # fmt: skip
        self._terminals.append((shell, screen))
        assert shell.stdin is not None
        shell.stdin.write(commands.encode())
        shell.stdin.close()
        return shell, screen

    def see(self, transcript: str) -> None:
        """Repeat each command of a transcript until it succeeds, and its output is as shown.

        The lines may come in another order, with other times, ids and measured values.
        """
        found = COMMAND.findall(transcript)
        assert found, transcript
        for command, output in found:
            typed = _ID.sub(lambda known: self._ids.get(known[0], known[0]), command)
            shown = [""]

            def look(typed: str = typed, shown: list[str] = shown) -> list[str]:
                shown[0] = self._output(typed)
                return comparable(shown[0])

            until_is(f"the output of {typed}", look, comparable(output))
            self._ids.update(zip(_ID.findall(output), _ID.findall(shown[0]), strict=True))

    def close(self) -> None:
        """Close the terminals, and remove the network."""
        self.close_terminals()
        self.host.close()

    def close_terminals(self) -> None:
        """End everything that runs in the terminals, and print what they show."""
        for shell, screen in self._terminals:
            with suppress(ProcessLookupError):
                os.killpg(shell.pid, signal.SIGKILL)
            shell.wait(LIMIT)
            print(f"--- {screen.name}:\n{screen.read_text()}")

    def _output(self, command: str) -> str:
        if command.endswith("; echo $?"):  # the page shows a failure, with its message and status
            command = f"set +e; exec 2>&1; {command}"
        done = subprocess.run(
            self._shell, input=command, capture_output=True, text=True, env=self.env, timeout=LIMIT
        )
        # Programs may show their progress on stderr, which a reader sees only for a moment.
        return with_status(done.stdout + (done.stderr if done.returncode else ""), done.returncode)


def blocks(page: str) -> list[Block]:
    """Return the code blocks of a page in their order."""
    text = (DOCS / page).read_text(encoding="utf-8")
    parts = re.split(r"^```(\w*)\n(.*?)^```$", text, flags=re.MULTILINE | re.DOTALL)
    return [Block(*parts[i : i + 3]) for i in range(0, len(parts) - 1, 3)]


def with_status(output: str, status: int) -> str:
    """Return an output with a line for a failure, so that it differs from what a page shows."""
    has_counted_none = (output, status) == ("0\n", 1)  # as `grep -c` ends
    return f"{output}\nexit status {status}\n" if status and not has_counted_none else output


def comparable(output: str) -> list[str]:
    """Return the lines of an output in a fixed order, without what differs each time."""
    same = _TIME_OR_MEASURED.sub("…", _ID.sub("…", _AGE.sub("… ", output)))
    return sorted(line.rstrip() for line in same.splitlines())
