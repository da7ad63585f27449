"""Write the tables of settings in the pages of plugins from the classes that define them.

A table follows a line `<!-- make reference: MODULE:CLASS -->`. Each row has a setting's default and
docstring. What follows `<!-- + -->` in a row, such as a link, is written by hand and kept.
`MODULE:CLASS without MODULE:BASE` leaves out the settings that are as in the base class.
"""

import ast
import inspect
import json
import re
from collections.abc import Mapping
from itertools import pairwise
from pathlib import Path
from pkgutil import resolve_name

import msgspec

from serfd.config.durations import AUTO_SECONDS, Seconds

_DOCS = Path(__file__).parents[1] / "docs"
_TABLE = re.compile(r"^(<!-- make reference: (\S+)(?: without (\S+))? -->\n\n)(?:\|.*\n)*", re.M)
_REMARK = re.compile(r"^\| `(\w+)` \|.*?( <!-- \+ -->.*) \|$", re.M)
_HEAD = "| key | default | |\n|---|---|---|\n"


def find_pages() -> dict[Path, str]:
    """Return the present text of each page with such a table. This imports no plugin."""
    texts = {page: page.read_text(encoding="utf-8") for page in sorted(_DOCS.rglob("*.md"))}
    return {page: text for page, text in texts.items() if _TABLE.search(text)}


def pages_with_tables() -> dict[Path, str]:
    """Return the content that each page with such a table should have. This needs all extras."""
    return {page: _TABLE.sub(_table, text) for page, text in find_pages().items()}


def _table(found: re.Match[str]) -> str:
    marker, name, base = found.groups()
    remarks = dict(_REMARK.findall(found[0]))
    inherited = _cells(resolve_name(base)) if base else {}
    rows = [
        f"| `{key}` | {cells}{remarks.get(key, '')} |\n"
        for key, cells in _cells(resolve_name(name)).items()
        if inherited.get(key) != cells
    ]
    return marker + _HEAD + "".join(rows)


def _cells(kind: type[msgspec.Struct]) -> dict[str, str]:
    """Return the default and the description of each setting, the required ones first."""
    texts = _docstrings(kind)
    fields = sorted(msgspec.structs.fields(kind), key=lambda field: not field.required)
    return {field.encode_name: f"{_default(field)} | {texts[field.name]}" for field in fields}


def _docstrings(kind: type[msgspec.Struct]) -> dict[str, str]:
    """Return the docstring of each setting on one line, including inherited settings."""
    found: dict[str, str] = {}
    for each in reversed(kind.__mro__[: kind.__mro__.index(msgspec.Struct)]):
        (definition,) = [
            node
            for node in ast.walk(ast.parse(Path(inspect.getfile(each)).read_bytes()))
            if isinstance(node, ast.ClassDef) and node.name == each.__name__
        ]
        for node, following in pairwise(definition.body):
            text = ast.get_docstring(ast.Module([following], []))
            if isinstance(node, ast.AnnAssign) and text:
                found[ast.unparse(node.target)] = " ".join(text.split()).replace("|", r"\|")
    return found


def _default(field: msgspec.structs.FieldInfo) -> str:
    if field.required:
        return "required"
    has_factory = field.default_factory is not msgspec.NODEFAULT
    value = field.default_factory() if has_factory else field.default
    return "none" if value is None else f"`{_toml(value)}`"


def _toml(value: object) -> str:
    if value is AUTO_SECONDS:
        return '"auto"'
    if isinstance(value, Seconds):
        return f'"{value * 1000:g}ms"' if 0 < value < 1 else f'"{value:g}s"'
    if isinstance(value, Mapping) and value:
        return "{ " + ", ".join(f"{key} = {_toml(each)}" for key, each in value.items()) + " }"
    return json.dumps(value)


if __name__ == "__main__":
    for page, content in pages_with_tables().items():
        page.write_text(content, encoding="utf-8")
