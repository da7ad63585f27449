"""The README's steps up to those for root."""

from contextlib import closing
from itertools import takewhile
from pathlib import Path

from tests.end_to_end.hosts import Host
from tests.end_to_end.pages import blocks
from tests.end_to_end.shell import Shell


def follow_the_readme(environment: Path, host: Host, folder: Path) -> None:
    """Run the README's cluster with the serfd of a virtual environment."""
    make, *steps = takewhile(lambda it: "As root" not in it.before, blocks("../README.md"))
    # What `make run` leaves behind.
    assert make.text.startswith("make run ")
    (folder / ".venv").symlink_to(environment)
    with closing(Shell([*host.prefix, f"--wd={folder}"], folder / "screen")) as shell:
        for step in steps:
            shell.follow(step)
        assert "hello: failed: web3 at 127.0.0.1:7948" in (folder / "web1.log").read_text()
        assert "the handler" not in (folder / "web1.log").read_text()
        assert shell.type("jobs -r") == ""
