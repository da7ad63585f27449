"""Runs pip for the Python of the Debian package, without letting it touch serfd's own libraries.

`serfctl plugin install` uses it to put added packages into a directory of their own. All others on
`sys.path` are serfd's own.
"""

import json
import re
import subprocess
import sys
import sysconfig
from collections.abc import Sequence
from contextlib import suppress
from importlib.metadata import distributions
from pathlib import Path
from tempfile import NamedTemporaryFile
from typing import Any

from serfd.ctl.invocation import CommandFailure

_RUN_PIP = (
    "import json, runpy, sys; sys.path[:] = json.loads(sys.argv.pop(1)); "
    "runpy.run_module('pip', run_name='__main__')"
)
"""A program that runs pip with the `sys.path` that its first argument gives as JSON."""
_PLAIN_VERSION = re.compile(r"\d+(\.\d+)*((a|b|rc)\d+)?(\.post\d+)?(\.dev\d+)?")


def normalized(name: str) -> str:
    """Return a package's name in the spelling in which package indexes compare names."""
    return re.sub(r"[-_.]+", "-", name).lower()


class Pip:
    """pip, which sees serfd and its libraries as installed, but none of the added packages."""

    def __init__(self, added: Path) -> None:
        """`added` is the directory of the added packages.

        Raises CommandFailure if there is no pip.
        """
        self._own_sys_path = [
            folder
            for folder in sys.path
            if folder.startswith("/") and added not in Path(folder).parents
        ]
        self.own = versions_in(self._own_sys_path)
        """The versions of the packages that are there without being added, by their names."""
        if "pip" not in self.own:
            self._own_sys_path.insert(0, str(_wheel_of_pip()))

    def fetch(self, sources: Sequence[str], into: Path, where: Sequence[str] = ()) -> None:
        """Copy, download or build the wheels of these packages, without their libraries.

        `where` has pip's options for where to look. Raises CommandFailure.
        """
        self._run("wheel", "--no-deps", "--wheel-dir", str(into), *where, "--", *sources)

    def missing_libraries(self, wheels: Sequence[str], where: Sequence[str]) -> list[str]:
        """Return the exact requirement for each library that the wheels need and serfd lacks.

        Raises CommandFailure if they need another version of a library that serfd has.
        """
        with NamedTemporaryFile("w") as pins, NamedTemporaryFile() as report:
            for name, version in self.own.items():
                if _PLAIN_VERSION.fullmatch(version):
                    print(f"{name}=={version}", file=pins, flush=True)
            options = ["--dry-run", "--constraint", pins.name, "--report", report.name, *where]
            self._run("install", *options, "--", *wheels)
            planned = json.loads(Path(report.name).read_bytes())["install"]
        named = {normalized(Path(wheel).name.partition("-")[0]) for wheel in wheels}
        missing = []
        for library in planned:
            name = normalized(library["metadata"]["name"])
            version = library["metadata"]["version"]
            if name in self.own:
                raise CommandFailure(f"{name} {version} is needed, but serfd has {self.own[name]}")
            if name not in named:
                missing.append(
                    _url(library["download_info"]) if library["is_direct"] else f"{name}=={version}"
                )
        return missing

    def has(self, source: str) -> bool:
        """Return whether serfd's own libraries satisfy a requirement, apart from its extras."""
        try:
            return not self.missing_libraries([source], ["--no-index", "--no-deps"])
        except CommandFailure:
            return False

    def unpack(self, wheels: Sequence[Path], into: Path) -> None:
        """Install exactly these wheels into an empty directory. Raises CommandFailure."""
        self._run("install", "--no-deps", "--no-index", "--target", str(into), *map(str, wheels))

    def _run(self, command: str, *arguments: str) -> None:
        start = [sys.executable, "-I", "-B", "-c", _RUN_PIP, json.dumps(self._own_sys_path)]
        done = subprocess.run(
            [*start, command, "--disable-pip-version-check", *arguments],
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            stdin=subprocess.DEVNULL,
            text=True,
            errors="replace",
            check=False,
        )
        if done.returncode:
            said = "\n".join(f"  {line}" for line in done.stdout.splitlines()[-40:])
            if "(constraint)" in said:
                said += "\nThe constraints are the versions of serfd's own libraries."
            raise CommandFailure(f"pip failed:\n{said}")


def versions_in(folders: list[str]) -> dict[str, str]:
    """Return the version of each package in these folders, by its name. The first one wins."""
    versions: dict[str, str] = {}
    for package in distributions(path=folders):
        with suppress(FileNotFoundError, KeyError):  # an interrupted installation has no metadata
            versions.setdefault(normalized(package.name), package.version)
    return versions


def _wheel_of_pip() -> Path:
    """Return the wheel from which this Python's `ensurepip` installs pip. Raises CommandFailure."""
    bundled = Path(sysconfig.get_path("stdlib"), "ensurepip", "_bundled")
    # A distribution's Python has its wheels in a directory of the system.
    folder = Path(sysconfig.get_config_var("WHEEL_PKG_DIR") or bundled)
    wheel = max(folder.glob("pip-*.whl"), default=None)
    if wheel is None:
        raise CommandFailure(f"This needs Python's ensurepip, but {folder} has no wheel of pip")
    return wheel


def _url(origin: dict[str, Any]) -> str:
    """Return the argument for pip that names a library by the URL in pip's report."""
    url: str = origin["url"]
    if repository := origin.get("vcs_info"):
        url = f"{repository['vcs']}+{url}@{repository['commit_id']}"
    return f"{url}#subdirectory={origin['subdirectory']}" if "subdirectory" in origin else url
