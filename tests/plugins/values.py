"""Bundled plugins as modules, and values to pass to their functions."""

import importlib.util
import sys
from collections.abc import Mapping
from pathlib import Path
from types import ModuleType

from serfd.base.package_files import bundled_plugins
from serfd.events import Member, Status


def bundled(name: str) -> ModuleType:
    """Import the file or folder of a bundled plugin as a module."""
    path = Path(bundled_plugins()) / name
    spec = importlib.util.spec_from_file_location(
        f"{name}_under_test", path / "__init__.py" if path.is_dir() else f"{path}.py"
    )
    assert spec is not None
    assert spec.loader is not None
    module = importlib.util.module_from_spec(spec)
    sys.modules[spec.name] = module  # dataclasses look it up there; the loader does the same
    spec.loader.exec_module(module)
    return module


def member(
    name: str,
    number: int = 7,
    tags: Mapping[str, str] | None = None,
    status: Status = Status.ALIVE,
) -> Member:
    """Return a member at 10.0.0.NUMBER, port 7946."""
    return Member(name, bytes((10, 0, 0, number)), 7946, tags or {}, status, bytes(6))
