"""Take examples from the manual, and install units on a booted machine."""

import re
import shlex
from pathlib import Path

from tests.end_to_end.pages import DOCS
from tests.systemd.machines import BOOT_LIMIT, Machine


def documented(page: str, kind: str, containing: str) -> str:
    """Return the code block of this kind that contains some text in a page of docs/."""
    text = (DOCS / page).read_text(encoding="utf-8")
    blocks: list[str] = re.findall(rf"^```{kind}\n(.*?)^```$", text, re.DOTALL | re.MULTILINE)
    [block] = [block for block in blocks if containing in block]
    return block


def quoted(page: str, start: str) -> str:
    """Return the code in a sentence of a page that starts with this."""
    found = re.search(f"`({re.escape(start)}[^`]*)`", (DOCS / page).read_text(encoding="utf-8"))
    assert found, f"{page} does not have `{start}`"
    return found[1]


def add_units(machine: Machine, units: dict[str, str]) -> None:
    """Write units; serfd's configuration, which comes next, makes systemd read them."""
    for name, text in units.items():
        machine.write(f"/etc/systemd/system/{name}", text)


def keeps_temporary_files(machine: Machine, restart: str) -> None:
    """Fail unless a script keeps its files in /tmp while these commands restart serfd."""
    script = Path(__file__).with_name("temporary_files.sh").read_text()
    machine.write("/srv/temporary_files.sh", script)
    machine.run(f"sh -e /srv/temporary_files.sh {shlex.quote(restart)}", limit=BOOT_LIMIT)
