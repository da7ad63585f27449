"""Write the plugin API as Markdown, from its signatures and docstrings.

It reads the source, because attributes have no docstrings at run time.
"""

import ast
import inspect
import re
import sys
from collections.abc import Iterator
from functools import cache
from itertools import zip_longest
from textwrap import indent

import serfd.hooks
from scripts.reference_pages import prose
from serfd.agent.resources.reports import Resource, ResourceList
from serfd.agent.resources.resources import Resources
from serfd.agent.services.registry import Registry
from serfd.host import specs
from serfd.host.plugin_agent import PluginMetrics
from serfd.net.ports import OpenPort
from serfd.ownership.lease import Lease
from serfd.testing import SerfCluster

_INTERNAL = re.compile(r"    # For (the |`)")
"""A class's members below such a comment are for serfd itself."""
_ATTRIBUTE = re.compile(r"`\w+(:| =|`)")
_NOT_CONSTRUCTED = ("Agent", "Answers", "Lease", "Watch", "Registry", "Resources", "PluginMetrics")


def plugin_api() -> str:
    """Return the page."""
    parts = ["# Plugin API", "## Hooks", prose((specs.__doc__ or "").partition("\n\n")[2])]
    for name, signature, text in _members(_tree(specs.__name__).body):
        if name in specs.HOOKS:
            parts += [f"### {name}", signature, text]
    public = {name: getattr(serfd.hooks, name) for name in serfd.hooks.__all__}
    public |= {each.__name__: each for each in (Registry, PluginMetrics, OpenPort, SerfCluster)}
    public |= {each.__name__: each for each in (Lease, Resource, ResourceList, Resources)}
    for name in sorted(public, key=lambda name: (name != "Agent", name)):
        parts += [f"## {name}", *_describe(name, public[name])]
    return "\n\n".join(filter(None, parts)) + "\n"


def _describe(name: str, value: object) -> Iterator[str]:
    if not isinstance(value, type):
        yield from next(
            entry
            for home, module in list(sys.modules.items())
            if home.startswith("serfd.") and vars(module).get(name) is value
            for found, *entry in _members(_tree(home).body)
            if found == name
        )
        return
    own = [base for base in value.__mro__ if base.__module__.startswith("serfd.")]
    yield prose(inspect.getdoc(value) or "") if own else f"From {value.__module__}."
    if parent := next((base for base in own[1:] if base.__name__ in serfd.hooks.__all__), None):
        yield f"It inherits from [`{parent.__name__}`](#{parent.__name__.lower()})."
        own = [base for base in own if base not in parent.__mro__]
    members = {found: entry for base in own[::-1] for found, *entry in _members(_body(base))}
    if (constructor := members.pop("__init__", None)) and name not in _NOT_CONSTRUCTED:
        signature, text = constructor
        yield from (signature.replace("__init__", name), text)
    if name != "Agent":  # Its attributes are looked up as its methods are, so they keep headings.
        fields = [member for member, (code, _) in members.items() if _ATTRIBUTE.match(code)]
        yield "\n".join(_list_item(*members.pop(member)) for member in fields)
    for member, entry in members.items():
        yield from (f"### {name}.{member}", *entry)


def _list_item(code: str, text: str) -> str:
    return f"- {code}: {indent(text, '  ').lstrip()}" if text else f"- {code}"


@cache
def _tree(module: str) -> ast.Module:
    return ast.parse(inspect.getsource(sys.modules[module]))


def _body(kind: type) -> list[ast.stmt]:
    lines = inspect.getsource(kind).splitlines()
    end = next((n for n, line in enumerate(lines) if _INTERNAL.match(line)), None)
    (definition,) = ast.parse("\n".join(lines[:end])).body
    assert isinstance(definition, ast.ClassDef)
    return definition.body


def _members(body: list[ast.stmt], *, in_init: bool = False) -> Iterator[tuple[str, str, str]]:
    """Yield the name, signature and description of all that is public."""
    for node, following in zip_longest(body, body[1:]):
        match node:
            case ast.FunctionDef(name) | ast.AsyncFunctionDef(name) if not in_init:
                arguments = f"({re.sub(r'^(self|cls)(, )?', '', ast.unparse(node.args))}) ->"
                is_property = any("property" in ast.unparse(it) for it in node.decorator_list)
                result = ast.unparse(node.returns).strip("'") if node.returns else ""
                code = f"{name}{':' if is_property else arguments} {result}"
                if isinstance(node, ast.AsyncFunctionDef):
                    code = f"async {code}"
                text = ast.get_docstring(node)
                if name == "__init__":
                    yield from _members(node.body, in_init=True)
            case ast.AnnAssign(target) | ast.Assign([target]):
                name = ast.unparse(target).removeprefix("self.")
                code = ast.unparse(node).removeprefix("self.")
                text = ast.get_docstring(ast.Module([following], []))
                if in_init and not text:
                    continue
                if in_init or len(code) > 90:
                    code = code.partition(" = ")[0]
            case _:
                continue
        if name == "__init__" or not name.startswith("_"):
            yield name, f"`{code.removesuffix(' -> None')}`", prose(text or "")
