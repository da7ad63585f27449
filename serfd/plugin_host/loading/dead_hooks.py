"""Finds functions that look like hooks but that serfd never calls, and marks without effect.

The results are warnings for the plugin's author.
"""

import ast
import inspect
import re
import sys
from collections.abc import Iterable, Iterator
from contextlib import suppress
from types import FunctionType, ModuleType

from serfd.plugin_host.api.named_events import event_names
from serfd.plugin_host.api.specs import HOOKS
from serfd.plugin_host.loading.checking import Definition, hook_like, hook_options, why_unmarked
from serfd.plugin_host.loading.hooks import order_mark

_ORDERED_HOOKS = frozenset({"first_tags", "start", "leaving", "stop", "query"})
"""The hooks that serfd calls for all plugins together, so that the calls have an order."""
_LOOKS_UP_NAMES = re.compile(rb"getattr|getmembers|methodcaller|__dict__|\b(globals|locals|vars)\(")
"""Matches code that may call a function without spelling out its name."""


def dead_hooks(definition: Definition, module: ModuleType | None, content: bytes) -> list[str]:
    """Return a warning for each such function of a plugin.

    `module` and `content` are those of the plugin's file. Without `content`, serfd examines only
    the names of the functions and methods of `definition`.
    """
    hidden = hidden_hooks(definition)
    warnings = [*hidden.values(), *_unmarked(definition, HOOKS.keys() - hidden.keys())]
    warnings += _ignored_marks(definition)
    warnings += _filters_as_names(definition)
    if module is not None and content:
        warnings += _outside(definition, module)
        tree = ast.parse(content)
        warnings += _defined_twice(tree)
        # In a folder or package, any other module may call the function.
        if not module.__package__ and not _LOOKS_UP_NAMES.search(content):
            warnings += _misnamed(tree, content)
        for source in _sources_of_classes(definition, module):
            warnings += _defined_twice(ast.parse(source))
    return warnings


def classes_with_hooks(module: ModuleType) -> Iterator[tuple[type, list[str]]]:
    """Yield each class of a plugin's module that has marked methods, with the names of those."""
    for value in vars(module).values():
        if isinstance(value, type) and _is_from(value, module):
            marked = [name for name, attribute in vars(value).items() if _is_marked(attribute)]
            if marked:
                yield value, marked


def how_to_hook(function: str, hook: str) -> str:
    """Return the advice for a function whose name resembles that of a hook."""
    return f"rename {function} to {hook}, and mark it with @hookimpl"


def hidden_hooks(definition: Definition) -> dict[str, str]:
    """Return a warning, by name, for each function whose mark an outer decorator has dropped."""
    return {
        name: f"a decorator hides the @hookimpl of {name}, so it is never called; add "
        "functools.wraps to that decorator"
        for name, value in vars(definition).items()
        if type(value) is FunctionType and not _is_marked(value) and _encloses_hook(value, name)
    }


def _encloses_hook(function: FunctionType, name: str, depth: int = 4) -> bool:
    """Whether a function wraps a marked one of this name, through at most `depth` decorators."""
    for cell in function.__closure__ or ():
        with suppress(ValueError):  # the variable has no value
            inner = cell.cell_contents
            if type(inner) is FunctionType and (
                (_is_marked(inner) and inner.__name__ == name)
                or (depth > 1 and _encloses_hook(inner, name, depth - 1))
            ):
                return True
    return False


def _unmarked(definition: Definition, names: Iterable[str]) -> Iterator[str]:
    """Yield a warning for each function that has one of these hooks' names, but no mark."""
    for name in sorted(names):
        function = inspect.getattr_static(definition, name, None)
        if not inspect.isroutine(function) or hook_options(function) is not None:
            continue
        what = f"{name} {why_unmarked(function)}; it is never called"
        if isinstance(definition, type):
            yield f"method {what}"
        elif _is_from(function, definition):  # an imported one may have that name by chance
            yield f"function {what}"


def _ignored_marks(definition: Definition) -> Iterator[str]:
    """Yield a warning for each `tryfirst` or `trylast` on a hook whose calls have no order."""
    for name in dir(definition):
        options = hook_options(inspect.getattr_static(definition, name))
        if options is None:
            continue
        hook = options["specname"] or name
        mark = order_mark(options)
        if mark and hook in HOOKS and hook not in _ORDERED_HOOKS:
            yield (
                f"{mark} has no effect on {hook}, where no plugin waits for another; put steps "
                "that need an order into one plugin"
            )


def _filters_as_names(definition: Definition) -> Iterator[str]:
    """Yield a warning for each name in `@on_event` that looks like a script's filter or a hook."""
    for attribute in dir(definition):
        static = inspect.getattr_static(definition, attribute)
        if hook_options(static) is None:
            continue
        for name in sorted(event_names(getattr(static, "__func__", static))):
            hook = name.replace("-", "_")
            if hook in HOOKS and hook.startswith(("member_", "service_")):
                advice = f"for the cluster's own events, use the hook {hook}"
            elif name.startswith("user:"):
                advice = "leave out 'user:'"
            elif "*" in name:
                advice = "for events of any name, use the hook user_event"
            else:
                continue
            yield f"{attribute} gets only the user events named exactly {name!r}; {advice}"


def _outside(definition: Definition, module: ModuleType) -> Iterator[str]:
    """Yield a warning for the marked functions and methods that are not in the definition."""
    if definition is not module:
        for name, value in vars(module).items():
            if _is_marked(value) and _is_from(value, module):
                yield f"function {name} is outside of the class Plugin; it is never called"
    for other, marked in classes_with_hooks(module):
        if other not in getattr(definition, "__mro__", ()):
            yield (
                f"class {other.__name__} is neither the class Plugin nor a base of it; its hooks "
                f"are never called: {', '.join(marked)}"
            )


def _defined_twice(scope: ast.Module | ast.ClassDef) -> Iterator[str]:
    """Yield a warning for each hook that a later function, or a second mark, overrides.

    Only unconditional definitions count, as those in `if` and `try` are alternatives.
    """
    marked_at: dict[str, int] = {}
    for node in scope.body:
        if isinstance(node, ast.ClassDef):
            yield from _defined_twice(node)
        elif isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
            if line := marked_at.pop(node.name, 0):
                yield (
                    f"{node.name} is defined twice, in lines {line} and {node.lineno}; the first "
                    "one is never called"
                )
            marks = {
                decorator
                for decorator in map(ast.unparse, node.decorator_list)
                if "hookimpl" in decorator
            }
            if marks or any("on_event(" in ast.unparse(each) for each in node.decorator_list):
                marked_at[node.name] = node.lineno
            if len(marks) > 1 and any("specname" in decorator for decorator in marks):
                yield (
                    f"{node.name} in line {node.lineno} has several @hookimpl, but only the top "
                    "one counts; write a function for each hook"
                )


def _misnamed(tree: ast.Module, content: bytes) -> Iterator[str]:
    """Find undecorated functions such as `on_join`, whose names occur only once in the file."""
    functions = list(tree.body)
    own_classes = {"object"}
    for node in tree.body:
        # A library may call the methods of a listener, or of a class that derives from its own.
        if isinstance(node, ast.ClassDef) and own_classes.issuperset(map(ast.unparse, node.bases)):
            own_classes.add(node.name)
            functions += node.body if node.name == "Plugin" and not _passes_self(tree) else ()
    for node in functions:
        if not isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef) or node.decorator_list:
            continue
        name = node.name
        hook = "" if name in HOOKS or name.startswith("_") else hook_like(name)
        if hook and len(re.findall(rf"\b{name}\b".encode(), content)) == 1:
            yield f"{name} in line {node.lineno} is never called; {how_to_hook(name, hook)}"


def _passes_self(tree: ast.Module) -> bool:
    """Whether a file uses `self` other than in `self.name`, so that a library may get it."""
    nodes = list(ast.walk(tree))
    dotted = {node.value for node in nodes if isinstance(node, ast.Attribute)}
    return any(
        isinstance(node, ast.Name) and node.id == "self" and node not in dotted for node in nodes
    )


def _sources_of_classes(definition: Definition, module: ModuleType) -> Iterator[str]:
    """Yield the code of the other modules in a plugin's folder that define its class or a base."""
    bases = (base for base in getattr(definition, "__mro__", ()) if _is_from(base, module))
    for name in sorted({base.__module__ for base in bases} - {module.__name__}):
        with suppress(OSError):  # there is only bytecode
            yield inspect.getsource(sys.modules[name])


def _is_marked(value: object) -> bool:
    return inspect.isroutine(value) and hook_options(value) is not None


def _is_from(value: object, module: ModuleType) -> bool:
    """Whether a function or a class is defined in a module, or in one of its submodules."""
    return f"{getattr(value, '__module__', '')}.".startswith(f"{module.__name__}.")
