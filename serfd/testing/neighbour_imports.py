"""Refuses a plugin that imports a file beside it, which works in a test but not in a daemon.

pytest puts the directory of a test into `sys.path`. A daemon does not do that for its plugins.
"""

import ast
import subprocess
import sys
from collections.abc import Iterator
from functools import cache
from pathlib import Path

from serfd.base.errors import ConfigError

_CHANGES_PATH = (b"sys.path", b"addsitedir")
_FIND = "import importlib.util, sys; sys.exit(importlib.util.find_spec(sys.argv[1]) is None)"


def check_imports(plugin: Path) -> None:
    """Raise ConfigError if a plugin's file or folder needs a module that only its test finds."""
    files = sorted(plugin.glob("*.py")) if plugin.is_dir() else [plugin]
    sources = {file: file.read_bytes() for file in files if not _is_test(file)}
    if any(word in source for source in sources.values() for word in _CHANGES_PATH):
        return
    for file, source in sources.items():
        try:
            tree = ast.parse(source)
        except SyntaxError, ValueError:
            continue  # the loader reports that
        for line, name in _needed_modules(tree):
            is_beside = _has_module(file.parent, name) or _has_module(plugin.parent, name)
            if is_beside and not _is_installed(name):
                raise ConfigError(
                    f"plugin {plugin.stem!r} cannot be imported in a daemon: {file}:{line} imports "
                    f"{name}, which lies beside it. Make the plugin a folder with __init__.py, and "
                    f"write `from . import {name}`"
                )


def _is_test(file: Path) -> bool:
    return file.stem.startswith("test_") or file.stem.endswith(("_test", "conftest"))


def _needed_modules(node: ast.AST) -> Iterator[tuple[int, str]]:
    """Yield the line and top-level name of each absolute import that has no condition."""
    for child in ast.iter_child_nodes(node):
        if isinstance(child, ast.Import):
            yield from ((child.lineno, alias.name.partition(".")[0]) for alias in child.names)
        elif isinstance(child, ast.ImportFrom) and child.module and not child.level:
            yield child.lineno, child.module.partition(".")[0]
        elif not isinstance(child, ast.If | ast.Try | ast.expr):
            yield from _needed_modules(child)


def _has_module(folder: Path, name: str) -> bool:
    return (folder / f"{name}.py").is_file() or (folder / name).is_dir()


@cache
def _is_installed(name: str) -> bool:
    """Whether a new interpreter finds a module, as a daemon would."""
    if name in sys.stdlib_module_names:
        return True
    return subprocess.run([sys.executable, "-Pc", _FIND, name], check=False).returncode == 0
