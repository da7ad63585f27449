"""A plugin that runs every import which its daemon has put off, and notes those that fail.

`test_replaced_files.py` loads it into a daemon of a release whose files have been replaced.
"""

import ast
import sys
from pathlib import Path

from msgspec import Struct

import serfd.hooks
from serfd.hooks import hookimpl

MARK = "_IS_OF_THE_RELEASE"
"""A variable that the test adds to each of the release's modules."""
PREFIXES = ("serfd.", "serfd_plugin_")
ONLY_AT_THE_START = {"serfd.program", "serfd.daemon.main"}
"""Modules whose functions import nothing more once the daemon runs."""


class Settings(Struct):
    release: str
    """The folder with the release's own files."""
    installed: str
    """The folder from which the daemon runs."""
    report: str


@hookimpl
def start(settings):
    failures = []
    seen = set(ONLY_AT_THE_START)
    while names := sorted({name for name in sys.modules if name.startswith(PREFIXES)} - seen):
        seen.update(names)
        for name in names:
            failures += failures_in(sys.modules[name], settings)
    for name in serfd.hooks.__all__:
        failures += failure_of(f"from serfd.hooks import {name}", serfd.hooks)
    Path(settings.report).write_text("\n".join([*failures, "done"]))


def failures_in(module, settings):
    """Run the imports in a module's functions, from the source that the daemon has loaded."""
    file = Path(getattr(module, "__file__", None) or "")
    if not file.is_relative_to(settings.installed):
        return
    if MARK in vars(module):
        file = settings.release / file.relative_to(settings.installed)
    for statement in imports_in_functions(ast.parse(file.read_text())):
        yield from failure_of(ast.unparse(statement), module)


def imports_in_functions(node, *, is_in_function=False):
    """Yield the imports from serfd or a plugin, except where the code expects them to fail."""
    if isinstance(node, ast.ImportFrom):
        if is_in_function and (node.level or node.module.startswith("serfd")):
            yield node
    elif not expects_import_error(node):
        is_in_function |= isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)
        for child in ast.iter_child_nodes(node):
            yield from imports_in_functions(child, is_in_function=is_in_function)


def expects_import_error(node):
    guards = []
    if isinstance(node, ast.Try):
        guards = [handler.type for handler in node.handlers if handler.type]
    elif isinstance(node, ast.With):
        guards = node.items
    return any("ImportError" in ast.unparse(guard) for guard in guards)


def failure_of(statement, module):
    try:
        exec(statement, dict(vars(module)))
    except Exception as error:  # noqa: BLE001 - the test shows it
        yield f"{module.__name__}: {statement}: {error!r}"
