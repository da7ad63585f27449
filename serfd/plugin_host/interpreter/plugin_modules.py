"""The modules of plugins' files, in this process and in the workers that a plugin starts.

A file's module has a name that depends on its content, so no directory of `sys.path` has it. But a
worker of `multiprocessing` that is not forked imports each function by the name of its module. Such
a worker gets a pickled copy of `sys.path` first, and an entry of that list brings the files along.

A stored pickle names the module of an earlier process or version. That name leads to the present
version, as it would in any other program.
"""

import logging
import re
import sys
from collections.abc import Sequence
from importlib import import_module
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from importlib.util import spec_from_file_location
from types import CodeType, ModuleType
from typing import NamedTuple


class Source(NamedTuple):
    """A plugin's file as it was read. It is also the loader of that module."""

    file: str
    content: bytes
    folder: str
    """Where Python looks for `from .other import name`; empty for a single file."""

    def create_module(self, spec: ModuleSpec) -> None:
        """Leave it to Python."""

    def exec_module(self, module: ModuleType) -> None:
        """Run the content that was read, even if the file is being replaced."""
        self._locate(module)
        exec(compile(self.content, self.file, "exec"), module.__dict__)

    def exec_cached(self, module: ModuleType) -> None:
        """Run the file as an import does, from cached bytecode: for files that nobody edits."""
        self._locate(module)
        SourceFileLoader(module.__name__, self.file).exec_module(module)

    def _locate(self, module: ModuleType) -> None:
        module.__file__ = self.file
        if self.folder:
            module.__package__ = module.__name__
            module.__path__ = [self.folder]
        # For tracebacks, relative imports and `importlib.resources`.
        module.__spec__ = spec_from_file_location(
            module.__name__, self.file, submodule_search_locations=vars(module).get("__path__")
        )


_sources: dict[str, Source] = {}
"""By the name of the module."""
_earlier_versions: set[str] = set()
"""The names of all `_EarlierVersion`s. A search of `sys.modules` would write to the reference count
of each module, and so cost a fork 1 MiB of its shared memory."""


def offer_to_workers(name: str, source: Source) -> None:
    """Let workers that start from now on import the module of this name."""
    # An edit may be undone after a pickle has named the modules of that version.
    while _earlier_versions:
        known = _earlier_versions.pop()
        if type(sys.modules.get(known)) is _EarlierVersion:
            del sys.modules[known]
    _arrive({name: source})
    # A plugin's own process has inherited the entry as a plain string.
    sys.path[:] = [*(entry for entry in sys.path if entry != _ENTRY), _ENTRY]


def loaded_module(name: str) -> ModuleType | None:
    """Return the module of this name if its own code has run, and not that of another version."""
    module = sys.modules.get(name)
    return None if isinstance(module, _EarlierVersion) else module


def forget_module(name: str) -> None:
    """Drop an imported plugin, with the other modules of its folder, and their loggers."""
    _sources.pop(name, None)
    for known in (sys.modules, logging.root.manager.loggerDict):
        for module in list(known):
            if module == name or module.startswith(f"{name}."):
                del known[module]


class _Entry(str):
    """The entry of `sys.path`. To the import system it is a directory that does not exist."""

    __slots__ = ()

    def __reduce__(self) -> tuple[object, ...]:
        # Unpickling the entry calls `_arrive` in the worker, with all the files.
        return _arrive, (_sources,)


_ENTRY = _Entry("/dev/null/serfd-plugins")


def _arrive(sources: dict[str, Source]) -> _Entry:
    """Make the files importable in this process, such as a worker that unpickles the entry."""
    _sources.update(sources)
    if _Finder not in sys.meta_path:
        sys.meta_path.insert(0, _Finder)
    return _ENTRY


class _Finder:
    """Finds the modules in `_sources`, and the other modules of their folders."""

    @staticmethod
    def find_spec(
        name: str, path: Sequence[str] | None = None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        if name in _sources:
            return ModuleSpec(name, _sources[name])  # type: ignore[arg-type]
        package = name.partition(".")[0]
        if package not in _sources:
            # A bundled plugin is loaded without a source, and may replace a user's copy of it.
            if loaded_module(package) is not None or not _present_name(name):
                return None
            return ModuleSpec(name, _EarlierVersion)  # type: ignore[arg-type]
        spec = PathFinder.find_spec(name, path, target)
        if spec is not None and isinstance(spec.loader, SourceFileLoader):
            spec.loader = _UncachedLoader(name, spec.loader.path)
        return spec


def _present_name(name: str) -> str:
    """Return the name that a module of a plugin has in its newest version; empty if unknown."""
    parts = re.fullmatch(r"(serfd_plugin_[^.]+_)[0-9a-f]{16}(\..+)?", name)
    if parts is None:
        return ""
    versions = [known for known in _sources if known[:-16] == parts[1]]
    return versions[-1] + (parts[2] or "") if versions else ""


class _EarlierVersion(ModuleType):
    """Has the attributes of the plugin's newest version. The class is also the module's loader."""

    @classmethod
    def create_module(cls, spec: ModuleSpec) -> ModuleType:
        _earlier_versions.add(spec.name)
        return cls(spec.name)

    @staticmethod
    def exec_module(module: ModuleType) -> None:
        """Raise ImportError if the newest version lacks the module."""
        import_module(_present_name(module.__name__))

    def __getattr__(self, attribute: str) -> object:
        present = _present_name(self.__name__)
        if present == self.__name__ or present not in sys.modules:
            raise AttributeError(attribute)
        return getattr(sys.modules[present], attribute)


class _UncachedLoader(SourceFileLoader):
    """Loads the other modules of a plugin's folder.

    Cached bytecode would hide an edit that keeps a file's size and its time in whole seconds.
    """

    def get_code(self, fullname: str) -> CodeType:
        return self.source_to_code(self.get_data(self.path), self.path)
