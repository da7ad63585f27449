"""Every bundled plugin has a page, docs/plugins/NAME.md, that agrees with its code."""

import ast
import inspect
import re
import sys
import tomllib
from itertools import pairwise
from pathlib import Path
from types import ModuleType

import msgspec
import pytest

from serfd.config.durations import Seconds, parse_duration
from serfd.config.settings import Config
from serfd.host.loader import load
from tests.plugins.generated_files import Node, bundled

ROOT = Path(__file__).parents[2]
PLUGINS = {path.stem for path in (ROOT / "plugins").glob("*.py")}
PLUGINS |= {path.parent.name for path in (ROOT / "plugins").glob("*/__init__.py")}
PAGES = {path.stem: path.read_text() for path in (ROOT / "docs/plugins").glob("*.md")}

_ROW = re.compile(r"^\| `(\w+)` \| (.*?) \| (.*) \|$", re.MULTILINE)
TABLES = [(name, "Settings", "Settings") for name in sorted(PAGES.keys() & PLUGINS)] + [
    ("vip", "Addresses", "AddressSettings"),
    ("owner", "Things", "ThingSettings"),
]
"""Each table of settings: its page, the heading above it, and its class."""
_each_table = pytest.mark.parametrize(("name", "heading", "kind"), TABLES)
_each = pytest.mark.parametrize("name", sorted(PAGES.keys() & PLUGINS))


def rows(name: str, heading: str) -> dict[str, tuple[str, str]]:
    """Return the default and the description of each setting from the page."""
    section = PAGES[name].partition(f"\n## {heading}\n")[2].partition("\n## ")[0]
    if "](../generated-files.md)" in section:
        section = (ROOT / "docs/generated-files.md").read_text() + section
    return {key: (default, text) for key, default, text in _ROW.findall(section)}


def settings(plugin: ModuleType, kind: str) -> type[msgspec.Struct]:
    """Return a class of settings of a plugin."""
    found: type[msgspec.Struct] = getattr(plugin.Plugin, kind, None) or getattr(plugin, kind)
    return found


def docstrings(plugin: ModuleType, kind: type[msgspec.Struct]) -> dict[str, str]:
    """Return the docstring of each setting on one line, including inherited settings."""
    found: dict[str, str] = {}
    for each in reversed(kind.__mro__[: kind.__mro__.index(msgspec.Struct)]):
        module = plugin if each.__module__ == plugin.__name__ else sys.modules[each.__module__]
        tree = ast.parse(inspect.getsource(module))
        (body,) = [
            node.body
            for node in ast.walk(tree)
            if isinstance(node, ast.ClassDef) and node.name == each.__name__
        ]
        found |= {
            attribute.target.id: " ".join(str(text.value.value).split())
            for attribute, text in pairwise(body)
            if isinstance(attribute, ast.AnnAssign)
            and isinstance(attribute.target, ast.Name)
            and isinstance(text, ast.Expr)
            and isinstance(text.value, ast.Constant)
        }
    return found


def default_of(field: msgspec.structs.FieldInfo) -> object:
    if field.default_factory is not msgspec.NODEFAULT:
        return field.default_factory()
    return list(field.default) if isinstance(field.default, tuple) else field.default


def shown(text: str, *, like: object) -> object:
    """Convert a default from the page to a value like that in the code."""
    value = tomllib.loads(f"it = {text.strip('`')}")["it"]
    return parse_duration(value) if isinstance(like, Seconds) else value


def test_every_plugin_has_a_page_and_every_page_a_plugin():
    assert PAGES.keys() == PLUGINS


@_each_table
def test_a_page_lists_every_setting_with_its_default(name, heading, kind):
    fields = msgspec.structs.fields(settings(bundled(name), kind))
    table = rows(name, heading)
    assert table.keys() == {field.name for field in fields}
    for field in fields:
        default, _ = table[field.name]
        if field.required:
            assert default == "required", field.name
        elif default_of(field) is None:
            assert default == "none", field.name
        else:
            expected = default_of(field)
            assert shown(default, like=expected) == expected, field.name


@_each_table
def test_a_page_describes_each_setting_as_its_docstring_does(name, heading, kind):
    plugin = bundled(name)
    expected, table = docstrings(plugin, settings(plugin, kind)), rows(name, heading)
    assert expected.keys() == table.keys()
    for key, text in expected.items():
        assert table[key][1].startswith(text), key


@_each
def test_the_first_example_of_a_page_loads(name):
    example = re.search(r"^```toml\n(.*?)^```$", PAGES[name], re.DOTALL | re.MULTILINE)
    assert example is not None
    (loaded,) = load(Config(plugins=tomllib.loads(example[1])["plugins"]), Node())
    assert loaded.name == name
    assert PAGES[name].startswith(f"# {name}: ")


@_each
def test_the_page_about_plugins_links_to_each_page(name):
    assert f"](plugins/{name}.md)" in (ROOT / "docs/plugins.md").read_text()
