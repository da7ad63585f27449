"""No child process of a test imports a private name of the product.

The next release runs these tests against its own code. If it moves such a name, it can redirect the
imports in pytest's process with `tests/releases/moved.toml`, but not those in any other process.
"""

import ast
import re
from pathlib import Path

import pytest

TESTS = Path(__file__).parent
IMPORT = re.compile(
    r"\bfrom (?:serfd|plugins)\b[\w.]* import (?:\([^)]*|[\w, ]+)"
    r"|\bimport (?:serfd|plugins)\.[\w.]+"
)
PRIVATE = re.compile(r"\b_[A-Za-z]")


def private_imports(text):
    return [each for each in IMPORT.findall(text) if PRIVATE.search(each)]


def code_for_children(path):
    """Return the strings of a test file, and all of a support module, which a child may import."""
    source = path.read_text(encoding="utf-8")
    if not path.name.startswith("test_"):
        return [source]
    if not private_imports(source):  # parsing every file would take seconds
        return []
    return [str(it.value) for it in ast.walk(ast.parse(source)) if isinstance(it, ast.Constant)]


@pytest.mark.parametrize(
    ("code", "is_private"),
    [
        ("import sys; from serfd.daemon.main import main, _Signalled", True),
        ("from plugins.hosts import (\n    Plugin,\n    _block,\n)", True),
        ("from serfd.hooks._bundled import may_act", True),
        ("import serfd.hooks._bundled", True),
        ("from serfd.testing import SerfCluster; _ = os._exit", False),
        ("from serfd import __version__", False),
    ],
)
def test_an_import_of_a_private_name_or_module_is_recognized(code, is_private):
    assert bool(private_imports(code)) == is_private


def test_no_code_for_a_child_process_imports_a_private_name():
    """`imports_of` in `child_programs.py` passes on a name that the test itself has imported."""
    found = [
        f"{path.relative_to(TESTS)}: {statement}"
        for path in sorted(set(TESTS.rglob("*.py")) - {Path(__file__)})
        for code in code_for_children(path)
        for statement in private_imports(code)
    ]
    assert found == []
