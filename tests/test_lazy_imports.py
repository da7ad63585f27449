"""The source imports lazily in one way, and no class undoes that; see CONTRIBUTING.md."""

import ast
import re
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[1]
IMPORTS = (ast.Import, ast.ImportFrom)

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def modules():
    paths = [*ROOT.glob("serfd/**/*.py"), *ROOT.glob("plugins/**/*.py")]
    return {str(path.relative_to(ROOT)): ast.parse(path.read_text()) for path in paths}


def lazy_names(module):
    imports = [node for node in module.body if isinstance(node, IMPORTS) and node.is_lazy]
    return {alias.asname or alias.name for node in imports for alias in node.names}


def dataclass_fields(module):
    for node in ast.walk(module):
        if isinstance(node, ast.ClassDef) and "dataclass" in ast.unparse(node.decorator_list):
            yield from (field for field in node.body if isinstance(field, ast.AnnAssign))


def names_looked_up(annotation):
    """Return the names in a field's annotation that `dataclass` resolves."""
    if isinstance(annotation, ast.Constant):
        return set(re.findall(r"^\w+", annotation.value))
    return {node.id for node in ast.walk(annotation) if isinstance(node, ast.Name)}


def test_no_field_of_a_dataclass_resolves_a_lazy_import(modules):
    resolved = [
        f"{path}:{field.lineno}"
        for path, module in modules.items()
        for field in dataclass_fields(module)
        if names_looked_up(field.annotation) & lazy_names(module)
    ]
    assert resolved == []


def expects_import_error(node):
    if isinstance(node, ast.Try):
        return any("ImportError" in ast.unparse(each.type or []) for each in node.handlers)
    return isinstance(node, ast.With) and "ImportError" in ast.unparse(node.items)


def unguarded_imports(node):
    for child in ast.iter_child_nodes(node):
        if isinstance(child, IMPORTS):
            yield child
        elif not expects_import_error(child):
            yield from unguarded_imports(child)


def test_a_function_imports_only_what_may_be_missing(modules):
    imports = [
        f"{path}:{statement.lineno}"
        for path, module in modules.items()
        for node in ast.walk(module)
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)
        for statement in unguarded_imports(node)
    ]
    assert imports == []
