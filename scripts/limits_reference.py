"""Write every limit in the code as Markdown, from the constants and their docstrings.

A limit is a constant of a module whose name ends in `_MAX`, `_SHARE`, `_RATE` or `_BURST`.
"""

import ast
import re
from collections.abc import Iterator
from importlib import import_module
from itertools import zip_longest
from pathlib import Path

from scripts.reference_pages import prose

_ROOT = Path(__file__).parents[1]
_LIMIT = re.compile(r"[A-Z_]*(MAX|SHARE|RATE|BURST)")
_NOT_IN_THE_DAEMON = ("serfd/sim/", "serfd/testing/")
_INTRODUCTION = """\
# All limits

[Limits](limits.md) explains how serfd applies these, and picks out those that an operator may meet.
A name that ends in `_SHARE` is the part of a total that one host or member may use. `_RATE` is per
second in the long run, and `_BURST` is what may come at once."""


def all_limits() -> str:
    """Return the page, with a table for each package."""
    tables: dict[str, list[str]] = {}
    for path in sorted(_ROOT.glob("serfd/**/*.py")) + sorted(_ROOT.glob("plugins/**/*.py")):
        name = path.relative_to(_ROOT)
        if not str(name).startswith(_NOT_IN_THE_DAEMON) and (rows := list(_rows(name))):
            tables.setdefault(str(name.parent), []).extend(rows)
    parts = [_INTRODUCTION]
    for package, rows in tables.items():
        head = ["| module | constant | value | meaning |", "|---|---|---:|---|"]
        parts += [f"## {package}", "\n".join(head + rows)]
    return "\n\n".join(parts) + "\n"


def _rows(path: Path) -> Iterator[str]:
    body = ast.parse((_ROOT / path).read_text(encoding="utf-8")).body
    for node, following in zip_longest(body, body[1:]):
        match node:
            case ast.AnnAssign(target) | ast.Assign([target]):
                names = [each.id for each in ast.walk(target) if isinstance(each, ast.Name)]
            case _:
                continue
        names = [name for name in names if _LIMIT.fullmatch(name)]
        meaning = " ".join((ast.get_docstring(ast.Module([following], [])) or "").split())
        # A private constant without a docstring is a detail of its module.
        if names and (meaning or not names[0].startswith("_")):
            module = import_module(".".join(path.with_suffix("").parts).removesuffix(".__init__"))
            constants = ", ".join(f"`{name}`" for name in names)
            values = "; ".join(_shown(getattr(module, name)) for name in names)
            meaning = re.sub(r"(?<!\\)\|", r"\\|", prose(meaning))
            yield f"| `{path.stem}` | {constants} | {values} | {meaning} |"


def _shown(value: object) -> str:
    if isinstance(value, float) and not value.is_integer():
        return f"{value:g}"
    return f"{int(value):,}" if isinstance(value, int | float) else f"`{value!r}`"
