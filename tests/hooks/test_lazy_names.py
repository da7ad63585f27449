"""A public name that is imported at its first use behaves as any other name of its module.

Each check runs in a new process, in which no name has been used yet.
"""

import subprocess
import sys

import pytest

from tests.releases.surface import MODULES

pytestmark = pytest.mark.slow

PRELUDE = """
import importlib, inspect, sys
from unittest import mock

module = importlib.import_module(sys.argv[1])
"""
CHECKS = {
    "patch": """
for name in module.__all__:
    with mock.patch.object(module, name) as replacement:
        assert getattr(module, name) is replacement, name
    restored = getattr(module, name)
    assert restored is not replacement, name
    is_async = isinstance(replacement, mock.AsyncMock)
    assert is_async == inspect.iscoroutinefunction(restored), name
""",
    "autospec": """
for name in module.__all__:
    with mock.patch.object(module, name, autospec=True) as replacement:
        pass
    restored = getattr(module, name)
    assert restored is not replacement, name
    if inspect.isfunction(restored):
        is_async = inspect.iscoroutinefunction(replacement)
        assert is_async == inspect.iscoroutinefunction(restored), name
    elif inspect.isclass(restored):
        assert replacement.return_value.__class__ is restored, name
""",
    "monkeypatch": """
import pytest

replacement = object()
for name in module.__all__:
    with pytest.MonkeyPatch.context() as monkeypatch:
        monkeypatch.setattr(f"{module.__name__}.{name}", replacement)
        assert getattr(module, name) is replacement, name
    assert getattr(module, name) is not replacement, name
""",
    "a star": """
imported = {}
exec(f"from {module.__name__} import *", imported)
for name in module.__all__:
    assert imported[name] is getattr(module, name), name
""",
    "dir": """
loaded = set(sys.modules)
assert set(dir(module)) >= set(module.__all__)
assert set(sys.modules) == loaded
assert not hasattr(module, "no_such_name")
""",
}


def run(program, module="hooks"):
    """Return what a program prints. Its variable `module` is this public module of serfd."""
    command = [sys.executable, "-c", PRELUDE + program, f"serfd.{module}"]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout


@pytest.mark.parametrize("module", MODULES)
@pytest.mark.parametrize("check", CHECKS)
def test_each_public_name_works_with(check, module):
    run(CHECKS[check], module)


def test_a_patched_run_command_can_be_awaited():
    program = """
import asyncio

with mock.patch("serfd.hooks.run_command", return_value="mocked"):
    from serfd.hooks import run_command
    print(asyncio.run(run_command("true")))
print(module.run_command.__name__)
"""
    assert run(program).split() == ["mocked", "run_command"]


def test_a_name_imports_only_its_own_module_and_only_when_it_is_used():
    program = """
homes = "serfd.features.failover.holding.commands", "serfd.system.http.server"
print(*(home in sys.modules for home in homes))
module.run_command
print(*(home in sys.modules for home in homes))
"""
    assert run(program).splitlines() == ["False False", "True False"]
