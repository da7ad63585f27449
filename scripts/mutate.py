"""Break modules on purpose, one small change at a time, and list the changes that no test notices.

    .venv/bin/python scripts/mutate.py serfd/rpc/clients.py --tests tests/rpc --samples 40

The changes are drawn at random from all that are possible: comparisons, `and` and `or`, `not`,
arithmetic, numbers and booleans, removed statements. Each is made in a copy of the tree, never in
the tree itself. A change that survives is a line that could be broken with all tests green, or a
change that makes no difference: read it and decide.
"""

import argparse
import ast
import copy
import os
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from queue import SimpleQueue
from random import Random

ROOT = Path(__file__).parents[1]
NOT_COPIED = shutil.ignore_patterns(".git", ".venv*", ".*_cache", "__pycache__", "build", "dist")
FAST = "not slow and not daemon and not interop"


COMPARISONS: dict[type[ast.cmpop], type[ast.cmpop]] = {
    ast.Lt: ast.LtE, ast.LtE: ast.Lt, ast.Gt: ast.GtE, ast.GtE: ast.Gt,
    ast.Eq: ast.NotEq, ast.NotEq: ast.Eq, ast.Is: ast.IsNot, ast.IsNot: ast.Is,
    ast.In: ast.NotIn, ast.NotIn: ast.In,
}  # fmt: skip
ARITHMETIC: dict[type[ast.operator], type[ast.operator]] = {
    ast.Add: ast.Sub, ast.Sub: ast.Add, ast.Mult: ast.FloorDiv, ast.FloorDiv: ast.Mult,
    ast.Div: ast.Mult, ast.BitAnd: ast.BitOr, ast.BitOr: ast.BitAnd,
}  # fmt: skip


@dataclass(frozen=True, slots=True)
class Mutation:
    """One change of one module: the source between two offsets is replaced."""

    module: Path
    """Relative to the root of the tree."""
    line: int
    start: int
    """In bytes of the file."""
    end: int
    replacement: str

    def apply(self, source: bytes) -> bytes:
        """Return the changed source."""
        return source[: self.start] + self.replacement.encode() + source[self.end :]

    def describe(self, source: bytes) -> str:
        """Return where the change is, and the code before and after it, on one line."""
        before = " ".join(source[self.start : self.end].decode().split())
        return f"{self.module}:{self.line}: {before}  ->  {self.replacement}"


def mutations(module: Path, source: bytes) -> Iterator[Mutation]:
    """Find every possible change of a module."""
    line_starts = [0]
    for line in source.splitlines(keepends=True):
        line_starts.append(line_starts[-1] + len(line))

    def made(node: ast.expr | ast.stmt, replacement: str) -> Mutation:
        assert node.end_lineno is not None
        assert node.end_col_offset is not None
        start = line_starts[node.lineno - 1] + node.col_offset
        end = line_starts[node.end_lineno - 1] + node.end_col_offset
        return Mutation(module, node.lineno, start, end, replacement)

    for node in _code(ast.parse(source)):
        if isinstance(node, ast.stmt):
            if _is_removable(node):
                yield made(node, "pass")
        else:
            for changed in _changed(node):
                yield made(node, f"({ast.unparse(changed)})")


def _code(node: ast.AST) -> Iterator[ast.expr | ast.stmt]:
    """Walk over the code that runs: no annotations, docstrings, decorators and f-strings."""
    for field, value in ast.iter_fields(node):
        if field in ("annotation", "returns", "decorator_list", "keywords") and not isinstance(
            node, ast.Call
        ):
            continue
        for child in value if isinstance(value, list) else [value]:
            if not isinstance(child, ast.AST) or isinstance(child, ast.JoinedStr):
                continue
            if isinstance(child, ast.Expr) and isinstance(child.value, ast.Constant):
                continue
            if isinstance(child, ast.If) and ast.unparse(child.test) == "TYPE_CHECKING":
                continue
            if isinstance(child, ast.expr | ast.stmt):
                yield child
            yield from _code(child)


def _changed(node: ast.expr) -> Iterator[ast.expr]:
    changed = copy.deepcopy(node)
    match changed:
        case ast.Compare(ops=[operator]):
            changed.ops = [COMPARISONS[type(operator)]()]
            yield changed
        case ast.BoolOp():
            changed.op = ast.Or() if isinstance(changed.op, ast.And) else ast.And()
            yield changed
        case ast.UnaryOp(op=ast.Not()):
            yield changed.operand
        case ast.BinOp(op=operator) if type(operator) in ARITHMETIC and not (
            isinstance(changed.left, ast.Constant) and isinstance(changed.left.value, str | bytes)
        ):
            changed.op = ARITHMETIC[type(operator)]()
            yield changed
        case ast.IfExp():
            changed.body, changed.orelse = changed.orelse, changed.body
            yield changed
        case ast.Constant(value=bool() as value):
            yield ast.Constant(not value)
        case ast.Constant(value=int() | float() as value):
            yield ast.Constant(value + 1)
        case _:
            pass


def _is_removable(node: ast.stmt) -> bool:
    match node:
        case ast.Expr(value=ast.Call(func=ast.Attribute(value=ast.Name(id="log" | "_log")))):
            return False
        case ast.Expr() | ast.AugAssign() | ast.Raise() | ast.Break() | ast.Continue():
            return True
        case ast.Assign(targets=[ast.Attribute() | ast.Subscript()]) | ast.Delete():
            return True
        case _:
            return False


class Tree:
    """A copy of the tree in which modules are changed and run."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        shutil.copytree(ROOT, folder, ignore=NOT_COPIED)

    def run(self, *arguments: str, limit: float | None = None) -> subprocess.CompletedProcess[str]:
        """Run `python -m` with these arguments. Raises TimeoutExpired after `limit` seconds."""
        return subprocess.run(
            [sys.executable, "-m", *arguments],
            cwd=self._folder, env={**os.environ, "PYTHONPATH": str(self._folder)},
            stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=limit, check=False,
        )  # fmt: skip

    @contextmanager
    def changed(self, module: Path, source: bytes) -> Iterator[None]:
        """Give a module another source for a while."""
        path = self._folder / module
        before = path.read_bytes()
        try:
            self._write(path, source)
            yield
        finally:
            self._write(path, before)

    @staticmethod
    def _write(path: Path, source: bytes) -> None:
        path.write_bytes(source)
        # Python compares only the second and the size: it could take the old one for the new.
        for compiled in path.parent.glob(f"__pycache__/{path.stem}.*.pyc"):
            compiled.unlink()


class Trees:
    """Several copies of the tree, in which work is done at the same time."""

    def __init__(self, folder: Path, jobs: int) -> None:
        self._jobs = jobs
        self._free: SimpleQueue[Tree] = SimpleQueue()
        for number in range(jobs):
            self._free.put(Tree(folder / str(number)))

    def map[ItemT, ResultT](
        self, step: Callable[[Tree, ItemT], ResultT], items: Iterable[ItemT]
    ) -> list[ResultT]:
        """Call `step` with a free tree and each item; return the results in order."""

        def work(item: ItemT) -> ResultT:
            tree = self._free.get()
            try:
                return step(tree, item)
            finally:
                self._free.put(tree)

        with ThreadPoolExecutor(self._jobs) as threads:
            return list(threads.map(work, items))


def main() -> int:
    """Run as the command line says; the exit status is 1 if a change survives."""
    parser = argparse.ArgumentParser(description="List changes of modules that no test notices.")
    parser.add_argument("modules", nargs="+", type=Path, help="Python files or folders")
    parser.add_argument("--tests", nargs="+", required=True, help="what pytest runs")
    parser.add_argument("--markers", default=FAST, help="which of them, as pytest's -m has it")
    parser.add_argument("--samples", type=int, default=30, help="how many changes to try")
    parser.add_argument("--seed", type=int, default=1, help="of the choice")
    parser.add_argument("--jobs", type=int, default=2, help="how many at the same time")
    options = parser.parse_args()
    files = [
        file.resolve().relative_to(ROOT)
        for given in options.modules
        for file in (sorted(given.rglob("*.py")) if given.is_dir() else [given])
    ]
    sources = {file: (ROOT / file).read_bytes() for file in files}
    possible = [each for file, source in sources.items() for each in mutations(file, source)]
    chosen = Random(options.seed).sample(possible, min(options.samples, len(possible)))
    print(f"{len(chosen)} of {len(possible)} changes", flush=True)
    tests = ("pytest", "-x", "-q", "-p", "no:cacheprovider", "-m", options.markers, *options.tests)
    with tempfile.TemporaryDirectory(prefix="mutate-") as folder:
        trees = Trees(Path(folder), options.jobs)
        started_at = time.monotonic()
        [unchanged] = trees.map(lambda tree, test: tree.run(*test), [tests])
        if unchanged.returncode != 0:
            raise SystemExit(f"the tests fail without any change\n{unchanged.stdout}")
        limit = 10 + 4 * (time.monotonic() - started_at)

        def survives(tree: Tree, mutation: Mutation) -> bool:
            source = sources[mutation.module]
            try:
                with tree.changed(mutation.module, mutation.apply(source)):
                    survived = tree.run(*tests, limit=limit).returncode == 0
            except subprocess.TimeoutExpired:
                return False
            if survived:
                print(mutation.describe(source), flush=True)
            return survived

        survivors = sum(trees.map(survives, chosen))
    print(f"{survivors} of {len(chosen)} survived")
    return 1 if survivors else 0


if __name__ == "__main__":
    sys.exit(main())
