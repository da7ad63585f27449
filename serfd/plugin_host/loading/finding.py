"""Finds plugins: files in directories, installed packages, and the plugins that come with serfd."""

import errno
import inspect
import os
import re
import stat
import sys
from collections.abc import Callable, Sequence
from functools import cached_property
from pathlib import Path
from types import ModuleType
from typing import TypeAlias
lazy from importlib.metadata import EntryPoint

from msgspec import Struct, structs
from pluggy import HookimplMarker

from serfd.base.errors import ConfigError, InvalidTable, UnavailableError
from serfd.base.text import error_message, nearest
from serfd.base.user_files import is_litter, why_unreadable
from serfd.config.redaction import redacted
from serfd.plugin_host.api.specs import HOOKS, PROJECT
from serfd.plugin_host.interpreter.plugin_modules import Source, loaded_module, offer_to_workers
from serfd.plugin_host.loading.checking import Definition, hook_like, hook_options, why_unmarked
from serfd.plugin_host.loading.dead_hooks import classes_with_hooks, hidden_hooks, how_to_hook
from serfd.plugin_host.loading.drop_ins import INIT, PLUGIN_NAME, is_safe_name
from serfd.plugin_host.loading.installed_packages import (
    ENTRY_POINTS,
    is_found_after_restart,
    offered_plugins,
    package_of,
)
from serfd.plugin_host.loading.mistakes import IMPORT_HOOKIMPL, advice_for, own_line
from serfd.plugin_host.loading.plugin_folders import (
    entries_of,
    libraries_hash,
    stamps_of,
)
from serfd.plugin_host.loading.traits import ORDINARY, Traits
from serfd.system.storage.other_writers import other_writers
lazy from serfd.config.load import OWN_TABLES

_SERVED_BY = {
    "docker": "containers", "podman": "containers", "haproxy": "template", "nginx": "template",
    "slack": "webhook", "alertmanager": "webhook", "consul": "http", "keepalived": "vip",
    "cron": "runner",
}  # fmt: skip
"""For well-known programs, the bundled plugin that works with each or replaces it. It is suggested
when the configuration names a plugin after the program."""

_FILE_NAME_MAX = 255
"""Bytes of a file's name in Linux."""

_imported_versions: dict[tuple[str, str], str] = {}
"""The version that this process has imported, by the installed package and its top-level module."""


class UnsafeFile(ConfigError):
    """A plugin file in `drop_in_dir` is refused, because other users could change it."""


class PluginFile(Struct, frozen=True):
    """A plugin's file, or the `__init__.py` of its folder, read but not run."""

    name: str
    """The plugin's name in the configuration; several plugins may use the same file."""
    source: str
    """The plugin's path and the place where it was found, such as `plugin_dirs`, as text for
    logs."""
    path: Path
    """The plugin's `.py` file, or its folder if it has several modules."""
    content: bytes
    version: int = 0
    """Changes when a user changes a module or a data file in the plugin's folder."""
    ignored: tuple[str, ...] = ()
    """The directories there that `version` leaves out, such as a virtual environment."""
    is_bundled: bool = False
    """Whether the plugin comes with serfd."""
    is_drop_in: bool = False
    """Whether the plugin was found in `drop_in_dir`."""
    traits: Traits = ORDINARY
    """The loader replaces those of a bundled plugin by what it declares."""

    @property
    def file(self) -> Path:
        """The file that defines the plugin."""
        return self.path / INIT if self.path.is_dir() else self.path

    @property
    def digest(self) -> str:
        """A hash of the plugin's path and files, comparable only within this process."""
        # hash() instead of hashlib, which would load OpenSSL: 3 MB.
        return f"{hash((self.path, self.content, self.version)) & 0xFFFFFFFFFFFFFFFF:016x}"

    @property
    def module_name(self) -> str:
        """The plugin's name in `sys.modules`; it changes with the code, so versions never mix."""
        return f"serfd_plugin_{self.path.stem.replace('-', '_')}_{self.digest}"

    @property
    def home(self) -> str:
        """The name of the top-level module that has the plugin's code."""
        return self.module_name

    def with_libraries(self) -> "PluginFile":
        """Return a copy whose version also changes with the modules in the `ignored` directories.

        That is for a plugin with its own process, which unlike the daemon imports them again.
        """
        libraries = libraries_hash(self.ignored)
        return structs.replace(self, version=hash((self.version, libraries))) if libraries else self

    def load(self) -> tuple[Definition, ModuleType]:
        """Run the file unless it has run already; return what defines the plugin, and the module.

        Raises ConfigError.
        """
        if not self.content.strip():
            raise ConfigError(f"plugin {self.name!r}: {self.file} is empty")
        loaded = loaded_module(self.module_name)
        if loaded is not None:
            return _definition(loaded, str(self.path)), loaded
        module = ModuleType(self.module_name)
        source = Source(str(self.file), self.content, str(self.path) if self.path.is_dir() else "")
        # `typing` looks up names in annotations there, and pickle looks up classes.
        sys.modules[self.module_name] = module
        if not self.is_bundled:
            offer_to_workers(self.module_name, source)
        what = f"plugin {self.name!r} cannot be imported"
        run = source.exec_cached if self.is_bundled else source.exec_module
        run_plugin_code(lambda: run(module), what, self)
        return _definition(module, str(self.path)), module


class InstalledPlugin(Struct, frozen=True):
    """An entry point of an installed package. Its code is imported once per process."""

    name: str
    entry_point: "EntryPoint"
    package: str
    version: str
    """The package's version when the plugin was found. An upgrade deletes that information."""

    # These stand in for the attributes of `PluginFile`, so that callers can treat both alike.
    digest = ""
    module_name = ""
    path = None
    is_bundled = False
    is_drop_in = False
    traits = ORDINARY

    @classmethod
    def of(cls, name: str, entry_point: "EntryPoint") -> "InstalledPlugin":
        """Return the plugin `name`, with the version of its package that is installed now."""
        return cls(name, entry_point, *package_of(entry_point))

    @property
    def source(self) -> str:
        """The plugin's package, that package's version and the entry point, as text for logs."""
        title = f"{self.package} {self.version}, " if self.package else ""
        return f"{title}{self.entry_point.value} (installed package)"

    @property
    def home(self) -> str:
        """The name of the top-level module that has the plugin's code."""
        return self.entry_point.value.partition(":")[0].partition(".")[0].strip()

    def as_imported(self) -> "InstalledPlugin":
        """Return the plugin with the version whose code runs in this process, after `load`."""
        version = _imported_versions.get((self.package, self.home), self.version)
        return structs.replace(self, version=version)

    def why_outdated(self) -> str:
        """Return a warning if this process runs another version than the installed one, or ""."""
        running = self.as_imported().version
        if running == self.version:
            return ""
        return (
            f"{self.package} {self.version} is installed, but {running} still runs; restart serfd"
        )

    def load(self) -> tuple[Definition, None]:
        """Import the package; return what defines the plugin. Raises ConfigError."""
        if self.home not in sys.modules or (self.package, self.home) not in _imported_versions:
            _imported_versions[self.package, self.home] = self.version
        found = run_plugin_code(
            self.entry_point.load, f"plugin {self.name!r} cannot be imported", self
        )
        if isinstance(found, ModuleType):
            found = _definition(found, self.source)
        if not isinstance(found, type | ModuleType):
            raise ConfigError(f"{self.source}: expected a class or a module, found {found!r}")
        return found, None


Found: TypeAlias = PluginFile | InstalledPlugin


class Places:
    """Finds plugins in `plugin_dirs`, `drop_in_dir`, installed packages and serfd's own folder."""

    def __init__(self, plugin_dirs: Sequence[str], bundled: Path, drop_in_dir: str = "") -> None:
        """Raise ConfigError unless all `plugin_dirs` exist; `bundled` holds serfd's own plugins."""
        for text in plugin_dirs:
            _check_directory(text)
        self._plugin_dirs = [Path(text) for text in plugin_dirs]
        self._bundled = bundled
        self._drop_in_dirs = [Path(drop_in_dir)] if drop_in_dir else []

    def find_dropped(self, name: str, file: str) -> PluginFile:
        """Read the plugin `file` of `drop_in_dir`. Raises ConfigError."""
        if not is_safe_name(name):
            raise ConfigError(
                f"rename the table {name!r}: serfd names files in state_dir after it, so it cannot "
                "begin with '/', have '.' or '..' as a part, or have a control character"
            )
        [folder] = self._drop_in_dirs
        try:
            path = _in_folder(folder, file)
            if path is not None and path.exists():
                why = other_writers(path)
                if why:
                    raise UnsafeFile(f"plugin {name!r} is refused: {why}")
        except OSError as error:
            raise _unreadable(name, folder / file, error) from None
        if path is None:
            raise ConfigError(f"plugin {name!r}: {folder / file}.py is not a regular file")
        return structs.replace(_read(name, path, "drop_in_dir"), is_drop_in=True)

    def is_bundled(self, file: str) -> bool:
        """Whether a plugin of this name comes with serfd."""
        return _in_folder(self._bundled, file) is not None

    def find(self, name: str, file: str) -> Found:
        """Find a plugin in `plugin_dirs`, then in installed packages, then among the bundled ones.

        `name` is the plugin's name in the configuration; `file` is its name in those places,
        without `.py`. Raises ConfigError.
        """
        for text in {name: None, file: None}:  # both, or one if they are equal
            if not PLUGIN_NAME.fullmatch(text):
                raise InvalidTable(
                    f"[plugins.{name}]: {text!r} is not a plugin's name, expected letters, digits, "
                    "'_' and '-'"
                )
        if len(f"{file}.py") > _FILE_NAME_MAX:
            raise InvalidTable(f"[plugins.{name}]: the plugin's name is too long for a file")
        for folder in self._plugin_dirs:
            try:
                path = _in_folder(folder, file)
            except OSError as error:
                raise _unreadable(name, folder / file, error) from None
            if path is not None:
                return _read(name, path, "plugin_dirs")
        installed = [
            InstalledPlugin.of(name, entry) for entry in self._entry_points if entry.name == file
        ]
        if len(installed) > 1:
            both = " and ".join(sorted(plugin.source for plugin in installed))
            raise ConfigError(f"plugin {file!r} is offered twice: by {both}")
        if installed:
            return installed[0]
        path = _in_folder(self._bundled, file)
        if path is not None:
            return structs.replace(_read(name, path, "comes with serfd"), is_bundled=True)
        where = [
            *map(str, self._drop_in_dirs + self._plugin_dirs),
            "installed packages",
            str(self._bundled),
        ]
        raise InvalidTable(
            f"no plugin {file!r} for [plugins.{name}]; looked in {', '.join(where)}"
            f"{self._hint(file)}"
        )

    @cached_property
    def _entry_points(self) -> "Sequence[EntryPoint]":
        return offered_plugins()

    def _hint(self, name: str) -> str:
        """Return a hint, such as "did you mean", for the error that a plugin was not found."""
        if name in OWN_TABLES:
            return f"; did you mean [{name}], which is no plugin?"
        if offered := self._offered_by(name):
            return f"; that is a package, which offers {', '.join(map(repr, offered))}"
        near = _SERVED_BY.get(name.lower()) or nearest(name, self._names())
        if near:
            return f"; did you mean {near!r}?"
        hint = f". A package must have an entry point in the group {ENTRY_POINTS}"
        if self._drop_in_dirs:
            return f"; if you have removed its file, remove the table too{hint}"
        if self._plugin_dirs:
            return hint
        fix = "put it into drop_in_dir, or name its directory in plugin_dirs"
        return f"; if it is a file, {fix}{hint}"

    def _offered_by(self, package: str) -> list[str]:
        """Return the plugins of a package, given its name as pip shows it."""
        return sorted(
            entry.name
            for entry in self._entry_points
            if _normalized(package_of(entry)[0]) == _normalized(package)
        )

    def _names(self) -> list[str]:
        folders = (*self._drop_in_dirs, *self._plugin_dirs, self._bundled)
        names = {path.stem for folder in folders for path in folder.glob("*.py")}
        names |= {path.parent.name for folder in folders for path in folder.glob(f"*/{INIT}")}
        names |= {entry_point.name for entry_point in self._entry_points}
        return sorted(name for name in names if not is_litter(name))


def _normalized(package: str) -> str:
    return re.sub(r"[-_.]+", "-", package).lower()


def _check_directory(path: str) -> None:
    """Raise ConfigError unless an entry of `plugin_dirs` is a directory."""
    problem = f"plugin_dirs: {path!r} is not a directory"
    try:
        mode = Path(path).stat().st_mode
    except (OSError, ValueError) as error:
        raise ConfigError(f"{problem}: {why_unreadable(error)}") from None
    if not stat.S_ISDIR(mode):
        raise ConfigError(problem)


def run_plugin_code[T](call: Callable[[], T], what: str, found: Found) -> T:
    """Return the result of `call`, which runs a plugin's code.

    If it raises, raise ConfigError with the words `what`, the plugin's own line and the exception.
    """
    try:
        return call()
    except ConfigError as error:
        # The message is written for the operator, who does not need the place in the code.
        raise type(error)(f"{what}: {redacted(str(error))}") from error
    # SystemExit: a file that calls sys.exit() must not end a running daemon at its reload.
    except (Exception, SystemExit) as error:
        place = own_line(error, found.home, found.path)
        message = error_message(error)
        if isinstance(error, SyntaxError) and place == f"{error.filename}:{error.lineno}":
            message = error.msg  # without the place, which Python appends
        text = f"{what}: {place or found.source}: {type(error).__name__}: {redacted(message)}"
        if isinstance(error, ModuleNotFoundError) and is_found_after_restart(error.name or ""):
            text += "; restart serfd, which finds a package from `pip install -e` only at its start"
        elif _is_port_in_use(error):
            text += "; open ports in the hook `start`, which runs after the old version has stopped"
        # Without a line of its own, the plugin lacks no library: its own code was not found.
        elif place and (advice := advice_for(error, found.path)):
            text += f"; {advice}"
        # Most errors can disappear by themselves, for example when a database is up again. Wrong
        # syntax and missing packages cannot.
        kind = ConfigError if isinstance(error, (SyntaxError, ImportError)) else UnavailableError
        raise kind(text) from error


def _is_port_in_use(error: BaseException) -> bool:
    """Whether the error, or the one that a library such as Twisted has wrapped, is EADDRINUSE."""
    causes = (error, error.__context__)
    return any(isinstance(cause, OSError) and cause.errno == errno.EADDRINUSE for cause in causes)


def _in_folder(folder: Path, name: str) -> Path | None:
    """Return the plugin's file `NAME.py` or its folder `NAME`, if any. Raises OSError."""
    path = folder / f"{name}.py"
    if _is_file(path):
        return path
    if _is_file(folder / name / INIT):
        return folder / name
    # A dangling link is found too, or another plugin of this name would run in its place.
    links = (path, folder / name, folder / name / INIT)
    return next((link for link in links if link.is_symlink() and not link.exists()), None)


def _is_file(path: Path) -> bool:
    """Unlike `Path.is_file`, raise OSError if this user may not look."""
    try:
        return stat.S_ISREG(path.stat().st_mode)
    except FileNotFoundError, NotADirectoryError:
        return False


def _read(name: str, path: Path, origin: str) -> PluginFile:
    """Read a plugin's file or folder; `origin` says where it was found. Raises ConfigError."""
    source = f"{path} ({origin})"
    try:
        if not path.is_dir():
            return PluginFile(name, source, path, _source(path))
        content = _source(path / INIT)
        entries, ignored = entries_of(path)
        files = [entry for entry in entries if not os.path.isdir(entry)]
        # A linked directory may have modules for others, whose faults are not the plugin's.
        stamps = {
            str(file): hash(_source(file))
            for file in files
            if file.suffix == ".py" and file.parent.resolve().is_relative_to(path.resolve())
        }
        stamps |= stamps_of([file for file in files if str(file) not in stamps])
        version = hash(frozenset(stamps.items()))
        return PluginFile(name, source, path, content, version, tuple(map(str, ignored)))
    except OSError as error:
        raise _unreadable(name, path, error) from None


def _unreadable(name: str, path: Path, error: OSError) -> ConfigError:
    why = f"cannot read {error.filename or path}: {why_unreadable(error)}"
    return ConfigError(f"plugin {name!r}: {why}")


def _source(path: Path) -> bytes:
    """Return the bytes of a plugin's source file; raise ConfigError if it is binary or UTF-16.

    For such a file, Python itself would only complain of null bytes.
    """
    content = path.read_bytes()
    if b"\0" in content[:4]:
        raise ConfigError(f"{path} is binary or in UTF-16; save the file as UTF-8")
    return content


def _definition(module: ModuleType, source: str) -> Definition:
    """Return the module's class `Plugin`; without one, the module itself if it has hooks."""
    found = getattr(module, "Plugin", None)
    if isinstance(found, type):
        return found
    if isinstance(found, ModuleType) and found is not module:  # as in the testing kit's stand-ins
        return _definition(found, source)
    if any(hook_options(value) is not None for value in vars(module).values()):
        return module
    raise ConfigError(f"{source}: no hooks found; {_advice_without_hooks(module)}")


def _advice_without_hooks(module: ModuleType) -> str:
    """Return the fix for a plugin file without hooks, such as a mark or a name that it lacks."""
    for warning in hidden_hooks(module).values():
        return warning
    own = {
        name: value
        for name, value in vars(module).items()
        if getattr(value, "__module__", None) == module.__name__
    }
    for name, value in own.items():
        if name in HOOKS and inspect.isroutine(value):
            return f"the function {name} {why_unmarked(value)}"
    for marked, _ in classes_with_hooks(module):
        return f"the class {marked.__name__} must be named Plugin"
    everything = vars(module).values()
    if any(
        isinstance(value, HookimplMarker) and value.project_name != PROJECT for value in everything
    ):
        return f"replace the HookimplMarker with {IMPORT_HOOKIMPL}"
    for name, value in own.items():
        hook = hook_like(name) if inspect.isroutine(value) else None
        if hook:
            return how_to_hook(name, hook)
    near = nearest("Plugin", [name for name, value in own.items() if isinstance(value, type)])
    return f"the class {near} must be named Plugin" if near else "mark them with @hookimpl"
