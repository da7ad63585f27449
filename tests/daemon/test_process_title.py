"""What `ps` and `pidof` show for the process."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.programs import require

CODE = """
import sys
from serfd.daemon.process_title import show_as
show_as("serfd")
print(open("/proc/self/cmdline").read().rstrip("\\0").replace("\\0", "|"))
print(open("/proc/self/comm").read().strip(), len(sys.argv))
"""

PS = """
import os, subprocess
sys.stdout.flush()
subprocess.run([sys.argv[1], "-ww", "-o", "args=", "-p", str(os.getpid())], check=True)
"""


@pytest.mark.parametrize(
    ("name", "shown"),
    [("serfd", "{path}|agent|-node=ä|-tag=a=b c"), ("x (y) z", "serfd|agent|-node=ä|-tag=a=b c")],
)
def test_the_interpreter_is_not_shown(tmp_path: Path, name: str, shown: str) -> None:
    path = tmp_path / name
    path.write_text(CODE)
    done = subprocess.run(
        [sys.executable, "-I", "-X", "utf8", path, "agent", "-node=ä", "-tag=a=b c"],
        capture_output=True, text=True, check=True, encoding="utf-8",
    )  # fmt: skip
    assert done.stdout.splitlines() == [shown.format(path=path), "serfd 4"]


def test_ps_shows_the_arguments_and_nothing_else(tmp_path: Path) -> None:
    path = tmp_path / "serfd"
    ps = require("ps")
    path.write_text(CODE + PS)
    done = subprocess.run(
        [sys.executable, "-I", path, ps, "-tag=a"], capture_output=True, check=True
    )
    shown = done.stdout.splitlines()[-1]
    assert shown == f"{path} {ps} -tag=a".encode()


@pytest.mark.parametrize(
    ("words", "shown"),
    [
        ("agent stray -encrypt=KEY -node=a", "agent|stray|-encrypt=*|-node=a"),
        ("--encrypt KEY --rpc-auth TOKEN --node a", "--encrypt|*|--rpc-auth|*|--node|a"),
        ("keys -install KEY -use=KEY -remove KEY", "keys|-install|*|-use=*|-remove|*"),
    ],
)
def test_keys_and_tokens_are_not_shown(tmp_path: Path, words: str, shown: str) -> None:
    path = tmp_path / "serfd"
    path.write_text(CODE)
    command = [sys.executable, "-I", path, *words.split()]
    done = subprocess.run(command, capture_output=True, text=True, check=True)
    assert done.stdout.splitlines()[0] == f"{path}|{shown}"
