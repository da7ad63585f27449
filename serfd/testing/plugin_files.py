"""Makes the plugins of a test available to the daemon's loader, which only knows files.

For a plugin that is given as a class or a module, it writes a stand-in: a small file that fetches
that object from `CLASSES`.
"""

from os import PathLike, fspath
from pathlib import Path
from types import ModuleType

from msgspec import Struct
from msgspec.structs import FieldInfo, fields

from serfd.base.package_files import bundled_plugins
from serfd.plugin_host.loading.finding import Places
from serfd.testing.neighbour_imports import check_imports

__all__ = ["PluginFiles"]

CLASSES: dict[str, type | ModuleType] = {}
"""The plugins that were given as classes or modules. Their stand-ins import this table."""


class PluginFiles:
    """Resolves the plugins of one cluster to names that the plugin loader can find."""

    def __init__(self, base: Path, stand_ins: Path, plugin_dirs: list[str]) -> None:
        """Relative paths start at `base`; files for imported plugins go to `stand_ins`."""
        self._base = base
        self._stand_ins = stand_ins
        self._keys: list[str] = []
        self._paths: dict[str, Path] = {}
        """The file or folder for which each name has been used."""
        self.folders = [*plugin_dirs, str(stand_ins)]
        """The directories that the loader searches."""

    def find(self, plugin: str | PathLike[str] | type | ModuleType) -> str:
        """Return the plugin's name in the configuration and make it available to the loader.

        Raises ValueError if there is no such file, or if its name already stands for another one.
        Raises ConfigError if only the test can import it.
        """
        if isinstance(plugin, ModuleType) and not plugin.__package__:
            file = getattr(plugin, "__file__", None)
            if file is not None:
                check_imports(Path(file))
        if isinstance(plugin, type | ModuleType):
            return self._write_stand_in(plugin)
        name_or_path = fspath(plugin)
        if not name_or_path.endswith(".py") and "/" not in name_or_path:
            return name_or_path
        path = (self._base / name_or_path).absolute()
        if not path.exists():
            raise ValueError(f"there is no file {path}")
        check_imports(path)
        self._refuse_namesake(path)
        if str(path.parent) not in self.folders:
            self.folders.append(str(path.parent))
        return path.stem

    def setting(self, file: str, key: str) -> FieldInfo | None:
        """Return a plugin's setting, if it has one with this key. Raises ConfigError."""
        definition, _ = Places(self.folders, Path(bundled_plugins())).find(file, file).load()
        kind = getattr(definition, "Settings", None)
        if not (isinstance(kind, type) and issubclass(kind, Struct)):
            return None
        return next((field for field in fields(kind) if field.encode_name == key), None)

    def forget(self) -> None:
        """Drop the references to classes and modules."""
        for key in self._keys:
            CLASSES.pop(key, None)

    def _write_stand_in(self, plugin: type | ModuleType) -> str:
        """Write a file whose `Plugin` is this class or module; the loader only knows files."""
        if isinstance(plugin, ModuleType):
            name = plugin.__name__.rpartition(".")[2]
        elif (name := plugin.__name__.lower()) == "plugin":
            name = plugin.__module__.rpartition(".")[2]
        key = f"{name} {id(plugin)}"
        CLASSES[key] = plugin
        self._keys.append(key)
        source = f"from {__name__} import CLASSES\n\nPlugin = CLASSES[{key!r}]\n"
        stand_in = self._stand_ins / f"{name}.py"
        self._refuse_namesake(stand_in)
        stand_in.write_text(source)
        return name

    def _refuse_namesake(self, path: Path) -> None:
        """Raise ValueError if the loader would find another plugin in place of this one.

        That is also so if a stand-in would take the place of a file that the test has loaded.
        """
        other = self._paths.get(path.stem) or self._first_found(path)
        if other.resolve() != path.resolve():
            raise ValueError(
                f"the name {path.stem!r} already stands for {other}, and not for {path}: "
                "rename one of them, or use another cluster"
            )
        self._paths[path.stem] = path

    def _first_found(self, path: Path) -> Path:
        """Return what the folders before that of `path` have under its name; else `path`."""
        for folder in map(Path, self.folders):
            if folder.resolve() == path.parent.resolve():
                break
            if (folder / f"{path.stem}.py").is_file():
                return folder / f"{path.stem}.py"
            if (folder / path.stem / "__init__.py").is_file():
                return folder / path.stem
        return path
