"""The files of `drop_in_dir`, which are plugins without being named in the configuration.

A drop-in that cannot be loaded yields a `DropInRefusal`.

The table of a drop-in that is switched off may stay. A key there with the name of a top-level
setting is still refused, because it may be misplaced.
"""

import os
import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

from serfd.base.user_files import why_unreadable
from serfd.config.settings import Config

DROP_INS_MAX = 100
"""The most files of `drop_in_dir` that are loaded without a table."""

PLUGIN_NAME = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_-]*")
INIT = "__init__.py"
FOLDER = "drop_in_dir"
"""The name of a refusal that concerns the whole directory."""

_UNSAFE_NAME = re.compile(r"^/|(^|/)\.\.?(/|$)|[\x00-\x1f\x7f-\x9f]")
_IGNORED_FILE = re.compile(r"([._#]|~\$|test_|flycheck_).*|(conftest|.*_test|.*_flymake)\.py", re.S)
"""Hidden and private modules, tests, and the locks and copies that editors make while they run."""
_IGNORED_FOLDER = re.compile(r"[_#].*|.*[.~].*|tests?|venv", re.S)
"""The same for folders, and copies such as `name.bak`, `name.dpkg-old` and `name~`."""


class DropInRefusal(NamedTuple):
    """Why an entry of `drop_in_dir`, or the whole directory, is not loaded as it stands."""

    name: str
    """The plugin's name; that of the file or the directory if there is no plugin."""
    why: str
    is_running: bool = False
    """Whether the plugin runs nevertheless: in its previous version, or because only its hook
    `first_tags` has failed."""
    unknown_keys: tuple[str, ...] = ()
    """The keys of its table that the plugin does not take, except those with an empty value. The
    daemon looks among them for a misplaced `encrypt_key`, `keyring_file` or `rpc_auth`."""

    @property
    def fault(self) -> str:
        """`why` without the plugin's name at its start, for a text that has named it already."""
        return re.sub(rf"^plugin {re.escape(repr(self.name))}( [a-z ]+)?: ", "", self.why)


class DropIns:
    """What `drop_in_dir` contains at this moment. No file is opened."""

    def __init__(self, config: Config) -> None:
        self.files: list[str] = []
        """The names of the plugins' files and folders, without `.py`, sorted."""
        self.tables: dict[str, dict[str, Any]] = {}
        """An empty table for each of these that no table of the configuration uses."""
        self.refusals: list[DropInRefusal] = []
        """The entries that seem to be meant as plugins but cannot be loaded."""
        self.is_unreadable = False
        if not config.drop_in_dir:
            return
        folder = Path(config.drop_in_dir)
        try:
            self.files, self.refusals = _scan(folder)
        except (OSError, ValueError) as error:
            self.is_unreadable = True
            why = f"cannot read drop_in_dir {config.drop_in_dir!r}: {why_unreadable(error)}"
            self.refusals.append(DropInRefusal(FOLDER, why))
        used = _files_in_use(config.plugins)
        for file in self.files:
            if file in used:
                continue
            if file in config.plugins:
                why = f"{folder / file}: [plugins.{file}] gives this name to another plugin"
                self.refusals.append(DropInRefusal(f"{file}.py", f"{why}; rename one of them"))
            elif len(self.tables) < DROP_INS_MAX:
                self.tables[file] = {}
            else:
                why = f"{folder} has more than {DROP_INS_MAX} plugins without a table"
                self.refusals.append(DropInRefusal(FOLDER, f"{why}; the first too many is {file}"))
                break


def is_switched_off(config: Config, file: str) -> bool:
    """Whether `drop_in_dir` has the plugin's file or folder with `.off` added to its name."""
    paths = (os.path.join(config.drop_in_dir, file + end) for end in (".py.off", ".off"))
    return bool(config.drop_in_dir) and any(map(os.path.lexists, paths))


def is_safe_name(table: str) -> bool:
    """Whether files can be named after a table: they stay in `state_dir`, and can be listed."""
    return not _UNSAFE_NAME.search(table)


def plugin_names(config: Config) -> list[str]:
    """Return the names under which plugins may have a directory in `state_dir`.

    These are the plugins that have a table, and those that were dropped in.
    """
    return [*filter(is_safe_name, config.plugins), *DropIns(config).tables]


def concerns_plugins(config: Config) -> bool:
    """Return whether loading the plugins of a configuration would build one, or find a fault."""
    if config.plugins or config.event_handlers or not all(map(os.path.isdir, config.plugin_dirs)):
        return True
    dropped = DropIns(config)
    return bool(dropped.files or dropped.refusals)


def files_without_table(config: Config, config_paths: Sequence[str]) -> Iterator[str]:
    """Yield a warning for each plugin's file that will not run because no table enables it.

    That concerns `plugin_dirs`, and a `plugins.d` in a directory of `config_paths` that no setting
    names.
    """
    seen = {os.path.realpath(config.drop_in_dir)} if config.drop_in_dir else set()
    # Serf's setting `event_handlers` enables the plugin `script` without a table.
    used = _files_in_use(config.plugins) | ({"script"} if config.event_handlers else set())
    beside_config = [os.path.join(config_path, "plugins.d") for config_path in config_paths]
    for text in (*config.plugin_dirs, *beside_config):
        real = os.path.realpath(text)
        if real in seen:
            continue
        seen.add(real)
        for file in plugins_in(Path(text)):
            what = f"the plugin {file} in {text} does not run"
            if text not in config.plugin_dirs:
                yield f'{what}: set drop_in_dir = "{text}"'
            elif file not in used:
                yield f"{what}: add [plugins.{file}], or make that directory the drop_in_dir"


def plugins_in(folder: Path) -> list[str]:
    """Return the names of a directory's plugins; none if it cannot be read."""
    with suppress(OSError):
        return _scan(folder)[0] if os.access(folder, os.X_OK) else []
    return []


def _files_in_use(tables: Mapping[str, Mapping[str, Any]]) -> set[str]:
    # A table runs the file that its key `plugin` names, by default the file of its own name.
    return {str(table.get("plugin", name)) for name, table in tables.items()}


def _scan(folder: Path) -> tuple[list[str], list[DropInRefusal]]:
    """Return the names of a directory's plugins, and the entries that are almost plugins."""
    files: list[str] = []
    refusals: list[DropInRefusal] = []
    for entry in sorted(os.listdir(folder)):
        path = folder / entry
        why = ""
        if os.path.isdir(path) or ("." not in entry and not os.path.exists(path)):
            name = entry
            if _IGNORED_FOLDER.fullmatch(entry):
                continue
            # A dangling link and a closed folder count as plugins, whose loading names the cause.
            if os.access(path, os.R_OK | os.X_OK) and not os.path.lexists(path / INIT):
                if not any(path.glob("*.py")):
                    continue
                why = f"a plugin's folder needs the file {INIT}"
        elif entry.lower().endswith(".py") and not _IGNORED_FILE.fullmatch(entry):
            name = entry.removesuffix(".py")
        else:
            continue
        if not PLUGIN_NAME.fullmatch(name):
            why = "rename it to letters, digits, '_' and '-', followed by .py if it is a file"
        elif name in files:
            why = f"it hides the folder {name}; remove one of them"
        if not why:
            files.append(name)
        elif len(refusals) < DROP_INS_MAX:
            refusals.append(DropInRefusal(entry, f"{path}: {why}"))
    return files, refusals
