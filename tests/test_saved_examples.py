"""A reader who follows several pages on one host loses no file to a later example."""

import re
from collections import defaultdict
from collections.abc import Iterator

from tests.end_to_end.pages import DOCS, Block, blocks

SAVED_AS = re.compile(r"\b[Ss]ave\b[^:]*\bas\s+`([^`]+)`[^`]*:\s*$")
WRITTEN = re.compile(r"(?:[^>]> ?|/dev/stdin |\btee )(/etc/[\w./-]+\.toml)")
OF_INIT = ("/etc/serfd/site.toml", "/etc/serfd/cluster.key")
ALTERNATIVES = {
    # A host has HAProxy or nginx on port 80.
    "/etc/serfd/balancer.toml": {"guides/load-balancer.md", "plugins/template.md"},
    # Every host runs the script, or one.
    "/etc/serfd/deploy.toml": {"guides/sending-events.md", "guides/recipes.md"},
}
"""Files whose examples must replace each other, and the pages that have them."""


def paths_written(block: Block) -> Iterator[str]:
    last_paragraph = block.before.strip().rpartition("\n\n")[2]
    if saved := SAVED_AS.search(last_paragraph):
        yield saved[1]
    elif block.language in {"sh", "console"}:
        yield from WRITTEN.findall(block.text)


def examples() -> dict[str, list[tuple[str, str]]]:
    """Return the pages and texts by path. A relative path belongs to its page alone."""
    found = defaultdict(list, {path: [("serfctl init", "")] for path in OF_INIT})
    pages = ["../README.md", *(str(path.relative_to(DOCS)) for path in DOCS.rglob("*.md"))]
    for page in pages:
        for block in blocks(page):
            for path in paths_written(block):
                place = path if path.startswith(("/", "~")) else f"{path} in {page}"
                found[place].append((page, block.text))
    return found


def test_no_two_examples_of_one_set_up_save_different_content_under_one_path() -> None:
    saved = examples()
    assert len(saved) > 50
    conflicts = {
        path: {page for page, _ in versions}
        for path, versions in saved.items()
        if len({text for _, text in versions}) > 1
    }
    assert conflicts == ALTERNATIVES
