"""Adapt the links of the Debian package's pages: `python3 scripts/packaged_links.py DOC_DIR`.

The pages link to files of the source tree. The package has some of these in other places, and
lacks the rest.
"""

import os
import re
import sys
from pathlib import Path

_LINK = re.compile(r"(?s:^```.*?^```)|\[([^\]]*)\]\(([^)#:\s]+)(#[^)\s]*)?\)", re.MULTILINE)
"""A link to a file, with its text, path and anchor; or a code block, which has no links."""
_MOVED = (
    ("conf/examples/", "examples/"),
    ("conf/", "examples/"),
    ("packaging/systemd/", "examples/systemd/"),
    ("CHANGELOG.md", "changelog"),
    ("LICENSE", "copyright"),
)
"""How a path begins in the source tree, and in the package's directory of documentation."""


def adapt(root: Path) -> None:
    """Rewrite each page below `root`. A link to a file that is not there becomes plain text."""
    for page in root.rglob("*.md"):
        page.write_text(_adapted(page, root), encoding="utf-8")


def _adapted(page: Path, root: Path) -> str:
    def replace(link: re.Match[str]) -> str:
        text, target, anchor = link.groups("")
        if not target or (page.parent / target).exists():
            return link[0]
        source = os.path.relpath(page.parent / target, root)
        moved = [new + source.removeprefix(old) for old, new in _MOVED if source.startswith(old)]
        for name in (*moved, source):
            for path in (root / name, root / f"{name}.gz"):
                if path.exists():
                    return f"[{text}]({os.path.relpath(path, page.parent)}{anchor})"
        return f"{text} (`{source}` in serfd's source)"

    return _LINK.sub(replace, page.read_text(encoding="utf-8"))


if __name__ == "__main__":
    adapt(Path(sys.argv[1]))
