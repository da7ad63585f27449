"""The conftest of a release's tests while they run against today's code; see `last_release.py`.

It makes sure that today's code is tested, applies `left_out.toml` and `moved.toml`, and keeps an
import of an internal name that has gone from failing more than the tests that use the name.
It cannot import from `tests`, which is the release's package here.
"""

import builtins
import re
import subprocess
import sys
import tomllib
from functools import cache
from operator import attrgetter
from pathlib import Path
from types import SimpleNamespace

import pytest

TREE = Path(__file__).absolute().parent
TODAY = Path(__file__).resolve().parents[2]
PUBLIC = {
    "serfd", "serfd.hooks", "serfd.testing", "serfd.testing_pytest", "serfd.aio", "serfd.tx",
    "serfd.client", "serfd.client.aio", "serfd.client.tx",
}  # fmt: skip
"""The modules that no name may leave."""
HARM = re.compile(r"\bharm: \S")
"""Only a result that harmed a user counts as wrong. Users rely on all others."""
SHOW_PRODUCT = "import serfd.package_files as it; print(it.__file__); print(it.bundled_plugins())"

_import = builtins.__import__
_setattr = pytest.MonkeyPatch.setattr
_delitem = pytest.MonkeyPatch.delitem


def pytest_configure():
    check_product()
    check_moves()
    pytest.MonkeyPatch.setattr = lenient_setattr
    pytest.MonkeyPatch.delitem = lenient_delitem
    keep_renamed_attributes()


def check_product():
    """Fail unless these tests, and the programs that they start elsewhere, use today's code."""
    from serfd import package_files

    started = subprocess.check_output([sys.executable, "-P", "-c", SHOW_PRODUCT], text=True)
    for path in package_files.__file__, package_files.bundled_plugins(), *started.splitlines():
        if Path(path).resolve() not in (TODAY / "serfd/package_files.py", TODAY / "plugins"):
            raise pytest.UsageError(f"the tests would use {path}, expected the code in {TODAY}")


# What is left out.


@cache
def listed():
    return tomllib.loads((TREE / "left_out.toml").read_text())


def left_out():
    """Return the folders, files and tests that never run."""
    return [entry for table in listed().values() for entry in table]


def is_meant(entry, test):
    """Whether an entry names this test, or all its cases."""
    return test == entry or test.startswith((f"{entry}[", f"{entry}::"))


def pytest_sessionstart():
    for table in listed().values():
        if lacking := [entry for entry, reason in table.items() if not reason.strip()]:
            raise pytest.UsageError(f"left_out.toml has no reason for {', '.join(lacking)}")
    corrected = listed().get("wrong_result", {})
    if harmless := [entry for entry, reason in corrected.items() if not HARM.search(reason)]:
        raise pytest.UsageError(
            f"left_out.toml does not say how the result of {', '.join(harmless)} harmed a user: "
            "add '; harm: ...' to the reason, or keep the released result"
        )
    if stale := [each for each in left_out() if not (TREE / each.partition("::")[0]).exists()]:
        raise pytest.UsageError(f"left_out.toml: nothing matches {', '.join(stale)}")


def pytest_ignore_collect(collection_path):
    return any(collection_path == TREE / entry for entry in left_out()) or None


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(config, items):
    """An entry that matches no test becomes a test that fails: workers can report nothing else."""
    ignored = config.getoption("ignore") or []
    entries = [each for each in left_out() if "::" in each and each.split("::")[0] not in ignored]
    stale = []
    if config.args_source is not config.ArgsSource.ARGS:
        stale = [each for each in entries if not any(is_meant(each, it.nodeid) for it in items)]
    dropped = {item for item in items if any(is_meant(entry, item.nodeid) for entry in entries)}
    config.hook.pytest_deselected(items=list(dropped))
    items[:] = [item for item in items if item not in dropped]
    if stale:

        def fail():
            pytest.fail(f"left_out.toml: nothing matches {', '.join(stale)}", pytrace=False)

        parent = items[0].getparent(pytest.Module)
        items.append(pytest.Function.from_parent(parent, name="left_out", callobj=fail))


# Internal names.


class Gone:
    """Stands for an internal name that today's code lacks. A test that uses it fails.

    While modules are imported, it may be called, subclassed and put into annotations.
    """

    is_strict = False

    def __init__(self, name):
        self._name = name

    def __repr__(self):
        return f"<{self._name}, which is internal and gone>"

    def __getattr__(self, name):
        if name.startswith("_") or name == "pytestmark":
            raise AttributeError(name)
        return Gone(f"{self._name}.{name}")

    def _use(self, *arguments, **keywords):
        if Gone.is_strict:
            pytest.fail(f"the test uses {self!r}: list it in moved.toml or left_out.toml")
        return self

    __call__ = __getitem__ = __or__ = __ror__ = __eq__ = _use
    __add__ = __radd__ = __sub__ = __rsub__ = __mul__ = __rmul__ = _use
    __truediv__ = __rtruediv__ = __lt__ = __le__ = __gt__ = __ge__ = _use
    __hash__ = object.__hash__

    def __iter__(self):
        return iter([self._use()])

    def __mro_entries__(self, bases):
        return (type("Gone", (), {"__new__": lambda *_, **__: self._use()}),)


def pytest_collection_finish():
    Gone.is_strict = True


@cache
def moves():
    """Return today's dotted names of internal modules and names, by those of the release."""
    return tomllib.loads((TREE / "moved.toml").read_text())


def todays_name(name):
    """Apply the longest entry of `moved.toml` that a dotted name begins with."""
    entries = [old for old in moves() if f"{name}.".startswith(f"{old}.")]
    old = max(entries, key=len, default=None)
    return moves()[old] + name.removeprefix(old) if old else name


def is_attribute(name):
    """Whether a dotted name is that of an attribute of a class."""
    return name.split(".")[-2].lstrip("_")[0].isupper()


def check_moves():
    for old, new in moves().items():
        if not is_attribute(old) and isinstance(find(old), Gone):
            raise pytest.UsageError(f"moved.toml: today's code has no {new}")


def keep_renamed_attributes():
    """Let tests read each private attribute in `moved.toml` by its old name."""
    for old in filter(is_attribute, moves()):
        owner, _, attribute = old.rpartition(".")
        setattr(find(owner), attribute, property(attrgetter(moves()[old])))


def lenient_import(module, globals=None, locals=None, fromlist=(), level=0):
    """Import as usual, but give tests and their helpers the internal names that have moved."""
    importer = (globals or {}).get("__name__", "").partition(".")[0]
    is_internal = module.partition(".")[0] in ("serfd", "plugins") and module not in PUBLIC
    if importer in ("tests", "scripts") and is_internal and fromlist and not level:
        return SimpleNamespace(**{name: find(f"{module}.{name}") for name in fromlist})
    try:
        return _import(module, globals, locals, fromlist, level)
    except ModuleNotFoundError as error:
        # Without this frame, since serfd takes the last one for the file that has the import.
        error.__traceback__ = error.__traceback__.tb_next
        raise


def lenient_setattr(patch, target, *arguments, **keywords):
    """Patch as usual, but follow a target such as "serfd.old.LIMIT" that has moved."""
    if isinstance(target, str):
        target = todays_name(target)
    return _setattr(patch, target, *arguments, **keywords)


def lenient_delitem(patch, mapping, name, raising=True):
    """Delete as usual, but follow a module that has moved, which a test wants imported again."""
    return _delitem(patch, mapping, todays_name(name) if mapping is sys.modules else name, raising)


def find(released_name):
    """Return the module, or the member of a module, that had this dotted name in the release."""
    module, _, name = todays_name(released_name).rpartition(".")
    home = _import(module, fromlist=[name]) if exists(module) else None
    return getattr(home, name, Gone(released_name))


def exists(module):
    path = TODAY / module.replace(".", "/")
    return path.with_suffix(".py").exists() or path.is_dir()


# At once, because pytest imports the conftest of a file on its command line before any hook.
builtins.__import__ = lenient_import
