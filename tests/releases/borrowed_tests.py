"""The conftest of a release's tests while they run against today's code; see `last_release.py`.

It makes sure that today's code is tested, applies `left_out.toml`, and keeps an import of an
internal name that has moved or gone from failing more than the tests that use the name.
It cannot import from `tests`, which is the release's package here.
"""

import builtins
import re
import subprocess
import sys
import tomllib
from functools import cache
from importlib import import_module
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

RENAMED = {
    "plugins.runner.Plugin._ledger": "_store",
    "plugins.runner.deploys.roll_call": "status_poll",
    "plugins.runner.deploys.rolling.Deploys._roll_call": "_status_poll",
    "plugins.webhook.notices.Notice": "Alert",
    "plugins.webhook.problems.findings.Findings": "AlertRules",
    "plugins.webhook.problems.told.Told": "NotificationLog",
    "serfd.host.checking.HostKeys": "PluginOptions",
    "serfd.host.resync.resync": "resync.resync",
}
"""Today's names of what is internal and was renamed, by the module and name in the release."""

_import = builtins.__import__
_setattr = pytest.MonkeyPatch.setattr


def pytest_configure():
    check_product()
    pytest.MonkeyPatch.setattr = lenient_setattr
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
    entries = [entry for entry in left_out() if "::" in entry]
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
            pytest.fail(f"the test uses {self!r}: list it in left_out.toml")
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


def keep_renamed_attributes():
    """Let tests read each private attribute of a class in `RENAMED` by its old name."""
    for old, new in RENAMED.items():
        module, owner, attribute = old.rsplit(".", 2)
        if owner[0].isupper():
            setattr(find(module, owner), attribute, property(attrgetter(new)))


def lenient_import(module, globals=None, locals=None, fromlist=(), level=0):
    """Import as usual, but let tests and their helpers find internal names wherever they are."""
    importer = (globals or {}).get("__name__", "").partition(".")[0]
    is_internal = module.partition(".")[0] in ("serfd", "plugins") and module not in PUBLIC
    if importer in ("tests", "scripts") and is_internal and fromlist and not level:
        return SimpleNamespace(**{name: find(module, name) for name in fromlist})
    return _import(module, globals, locals, fromlist, level)


def lenient_setattr(patch, target, *arguments, **keywords):
    """Patch as usual, but follow a target such as "serfd.old.LIMIT" to a module that has moved."""
    if isinstance(target, str) and target.partition(".")[0] in ("serfd", "plugins"):
        module, _, name = target.rpartition(".")
        package, _, last = module.rpartition(".")
        if exists(package) and not exists(module):
            return _setattr(patch, find(package, last), name, *arguments, **keywords)
    return _setattr(patch, target, *arguments, **keywords)


def find(module, name):
    """Return what `from module import name` gave in the release."""
    name = RENAMED.get(f"{module}.{name}", name)
    if exists(module):
        found = _import(module, fromlist=[name])
        if hasattr(found, name):
            return getattr(found, name)
    package, last = module.partition(".")[0], module.rpartition(".")[2]
    definition = re.compile(rf"^(class |def |async def |(\w+, )*){name}(, \w+)* ?[(:=]", re.M)
    homes = [each for each, text in sources(package).items() if definition.search(text)]
    # Of several homes, those in the old module's package; then that with the old module's name.
    homes = [each for each in homes if each.startswith(f"{module.rpartition('.')[0]}.")] or homes
    if len(homes) > 1:
        homes = [each for each in homes if last.endswith(each.rpartition(".")[2])]
    if len(homes) == 1:
        return getattr(import_module(homes[0]), name)
    modules = [each for each in sources(package) if each.endswith(f".{name}")]
    return import_module(modules[0]) if len(modules) == 1 else Gone(f"{module}.{name}")


def exists(module):
    path = TODAY / module.replace(".", "/")
    return path.with_suffix(".py").exists() or path.is_dir()


@cache
def sources(package):
    """Return the text of each of a package's modules, by its name."""
    return {
        ".".join(path.relative_to(TODAY).with_suffix("").parts).removesuffix(".__init__"): (
            path.read_text()
        )
        for path in sorted((TODAY / package).rglob("*.py"))
    }


# At once, because pytest imports the conftest of a file on its command line before any hook.
builtins.__import__ = lenient_import
