"""Choose the test files of a release that can find something which today's tests cannot.

    .venv/bin/python -m tests.releases.changed_tests COMMIT    # lists them, each with a reason

A test that today's tree has unchanged, with all that it uses, would only run twice.
"""

import ast
import re
import sys
from collections import defaultdict
from functools import cached_property
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.releases.sources import ROOT, extract

FOLDERS = ("tests", "scripts", "bench")
"""The folders with tests and their helpers."""
MANUAL = re.compile(r"docs(/\S*)?|\S*\.md")
"""Matches a path in the manual. The release's pages and examples must work with today's code."""
WHOLE = "*"
"""Stands for all names of a module."""


class Definition:
    """A top-level statement of a module."""

    def __init__(self, node):
        self._node = node
        self.code = ast.dump(node)
        """The statement without its position, layout and comments."""

    @cached_property
    def names(self):
        """The names that the statement defines."""
        if hasattr(self._node, "name"):
            return {self._node.name}
        return {each.id for each in self._all(ast.Name) if isinstance(each.ctx, ast.Store)}

    @cached_property
    def strings(self):
        return {each.value for each in self._all(ast.Constant) if isinstance(each.value, str)}

    @cached_property
    def used_names(self):
        return {each.id for each in self._all(ast.Name)}

    @cached_property
    def fixtures(self):
        """The names that may request a fixture: parameters, and strings as in `usefixtures`."""
        return {each.arg for each in self._all(ast.arg)} | self.strings

    @cached_property
    def is_implicit(self):
        """Whether the statement takes effect although no test names it."""
        is_hook = any(name.startswith("pytest_") for name in self.names)
        return is_hook or not self.names or "arg='autouse'" in self.code

    def _all(self, kind):
        return [each for each in self._nodes if isinstance(each, kind)]

    @cached_property
    def _nodes(self):
        return list(ast.walk(self._node))


class Module:
    """The definitions and imports of a file."""

    def __init__(self, text):
        self._tree = ast.parse(text)
        self.definitions = [Definition(node) for node in self._tree.body if _is_definition(node)]

    @cached_property
    def imports(self):
        """The dotted name behind each imported name, also of imports within functions."""
        found = defaultdict(list)
        for node in ast.walk(self._tree):
            if isinstance(node, ast.Import | ast.ImportFrom):
                prefix = f"{node.module}." if isinstance(node, ast.ImportFrom) else ""
                for alias in node.names:
                    found[alias.asname or alias.name.partition(".")[0]].append(prefix + alias.name)
        return dict(found)


def _is_definition(node):
    """Imports, docstrings and `__all__`, which only keeps imported fixtures, are none."""
    match node:
        case ast.Import() | ast.ImportFrom() | ast.Expr(ast.Constant()):
            return False
        case ast.Assign([ast.Name("__all__")]):
            return False
    return True


def changed_files(release, today):
    """Return why each chosen test file must run, by its path. The arguments are two trees."""
    old_texts, new_texts = _texts(release), _texts(today)
    modules = {path: Module(text) for path, text in old_texts.items()}
    new_modules = {
        path: modules[path] if old_texts.get(path) == text else Module(text)
        for path, text in new_texts.items()
    }
    reasons = dict(_lost_definitions(modules, new_modules))
    inputs = set(_changed_inputs(release, today))
    for module in modules.values():
        for definition in module.definitions:
            for text in sorted(definition.strings):
                if MANUAL.fullmatch(text) or inputs.intersection(text.split("/")):
                    reasons.setdefault(definition, f"reads {text}")
    chosen = {}
    for path in modules:
        if path.parts[0] == "tests" and path.match("test_*.py"):
            found = [reasons[each] for each in _used_by(path, modules) if each in reasons]
            if found:
                chosen[path] = min(found)
    return chosen


def _texts(tree):
    paths = sorted(path for folder in FOLDERS for path in (tree / folder).rglob("*.py"))
    return {path.relative_to(tree): path.read_bytes() for path in paths}


def _lost_definitions(modules, new_modules):
    """Yield each definition of the release that today's tree lacks, with a description."""
    anywhere = {each.code for module in new_modules.values() for each in module.definitions}
    for path, module in modules.items():
        in_place = new_modules[path].definitions if path in new_modules else []
        for old in module.definitions:
            # A name that its file still defines has not moved, though `LIMIT = 5` is elsewhere too.
            successors = {each.code for each in in_place if each.names & old.names}
            if old.code not in (successors or anywhere):
                yield old, f"{path}: {', '.join(sorted(old.names)) or 'a statement'} has changed"


def _changed_inputs(release, today):
    """Yield the names by which tests may open the changed files of `tests` that are not code."""
    for path in (release / "tests").rglob("*"):
        if path.is_file() and path.suffix not in (".py", ".pyc", ".md"):
            relative = path.relative_to(release)
            successor = today / relative
            if not successor.is_file() or successor.read_bytes() != path.read_bytes():
                yield path.name
                # Tests also list a folder of recordings, such as `golden`.
                folders = relative.parents[:-2]
                yield from (each.name for each in folders if not any((release / each).glob("*.py")))


def _used_by(test_file, modules):
    """Return a test file's definitions, and all that they use of helpers and conftests."""
    conftests = [each / "conftest.py" for each in test_file.parents]
    conftests = [each for each in conftests if each in modules]
    pending = [(test_file, WHOLE)]
    for path in conftests:
        # The empty name asks only for what is implicit, such as an imported fixture with `autouse`.
        imported = [dotted for each in modules[path].imports.values() for dotted in each]
        pending += [(path, ""), *((_locate(dotted, modules)[0], "") for dotted in imported)]
    seen, used = set(), set()
    while pending:
        path, name = pending.pop()
        if path not in modules or (path, name) in seen:
            continue
        seen.add((path, name))
        module = modules[path]
        for imported in module.imports if name == WHOLE else [name]:
            pending += [_locate(dotted, modules) for dotted in module.imports.get(imported, [])]
        for each in module.definitions:
            if each not in used and (name == WHOLE or name in each.names or each.is_implicit):
                used.add(each)
                pending += [(path, other) for other in each.used_names]
                fixtures = [text for text in each.fixtures if text.isidentifier()]
                pending += [(conftest, fixture) for conftest in conftests for fixture in fixtures]
                pending += [(other, WHOLE) for other in _named_modules(each, path, modules)]
    return used


def _locate(dotted, modules):
    """Return the file that a dotted name leads to, and the name in it."""
    path = Path(*dotted.split("."))
    if path.with_suffix(".py") in modules:
        return path.with_suffix(".py"), WHOLE
    return Path(f"{path.parent}.py"), path.name


def _named_modules(definition, path, modules):
    """Yield the helpers that a definition may start as a program or load as a plugin."""
    for text in definition.strings:
        if text.endswith(".py"):
            yield from (folder / text for folder in path.parents)
        for dotted in re.findall(rf"\b(?:{'|'.join(FOLDERS)})(?:\.\w+)+", text):
            yield _locate(dotted, modules)[0]


def main(commit):
    with TemporaryDirectory() as folder:
        extract(commit, Path(folder), *FOLDERS)
        for path, reason in changed_files(Path(folder), ROOT).items():
            print(f"{path}\t{reason}")


if __name__ == "__main__":
    main(*sys.argv[1:])
