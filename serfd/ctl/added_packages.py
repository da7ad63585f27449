"""The Python packages that `serfctl plugin install` adds to the Debian package's own.

Each change builds a whole new *generation*, a numbered directory, and then points the link
`current` at it. So nothing of an older version stays behind, and a change that fails or is
interrupted changes nothing. A generation has:

    site/           the installed packages, which come last in `sys.path`
    wheels/         their wheels, from which they can be installed again without a network
    requested.json  the packages that the operator has named; the others are their libraries
    built-for       the versions of Python, serfd and its libraries at that time
"""

import fcntl
import json
import os
import re
import shutil
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from importlib.metadata import distributions
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from serfd.base import installation
from serfd.ctl.invocation import CommandFailure
from serfd.ctl.pip import Pip, normalized, versions_in

FORMAT = 1
"""The version of the format of requested.json."""
_REQUESTED = "requested.json"
_EXTRAS = re.compile(r"\[[\w ,.-]+\]")

Requested = dict[str, dict[str, Any]]
"""By a package's name: its `source` as it was typed, its `extras`, and the file of its `wheel`."""


class Generation:
    """One complete set of added packages. If its directory does not exist, the set is empty."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.site = folder / "site"
        self.wheels = folder / "wheels"

    def requested(self) -> Requested:
        """Return the packages that the operator has named. Raises CommandFailure."""
        if not self.folder.exists():
            return {}
        file = self.folder / _REQUESTED
        try:
            stored = json.loads(file.read_bytes())
            if stored["version"] > FORMAT:
                raise CommandFailure(f"{file} was written by a later release of serfd")
            return {
                name: {
                    **package,
                    **{key: str(package[key]) for key in ("source", "extras", "wheel")},
                }
                for name, package in stored["packages"].items()
            }
        except FileNotFoundError, ValueError, LookupError, TypeError, AttributeError:
            advice = f"delete {self.folder.parent}, and install the packages again"
            raise CommandFailure(f"{file} is damaged: {advice}") from None

    def versions(self) -> dict[str, str]:
        """Return the version of each installed package, by its name."""
        return versions_in([str(self.site)])

    def plugins(self) -> set[str]:
        """Return the names of the plugins that the packages offer."""
        offered = (package.entry_points for package in distributions(path=[str(self.site)]))
        return {point.name for points in offered for point in points.select(group="serfd.plugins")}

    def has_all_of(self, other: Generation) -> bool:
        """Whether this generation has each wheel of the other one, with the same content."""
        for wheel in other.wheels.glob("*.whl"):
            same = self.wheels / wheel.name
            if not same.exists() or same.read_bytes() != wheel.read_bytes():
                return False
        return True


class PackageChange:
    """Builds the generation `new` from the current one, `old`. Get one from `changing`."""

    def __init__(self, root: Path, pip: Pip) -> None:
        self._link = root / "current"
        self._pip = pip
        self.old = Generation(root / (self._link.readlink() if self._link.is_symlink() else "0"))
        self.new = Generation(root / str(int(self.old.folder.name) + 1))

    def install(self, sources: Sequence[str]) -> None:
        """Add or replace these packages, with the newest libraries that fit.

        Raises CommandFailure.
        """
        requested = self.old.requested()
        with TemporaryDirectory() as fetched:
            given = dict(self._fetch(source, Path(fetched)) for source in sources)
            # A script may ask for a package that comes with serfd.
            # That is accepted if the present version satisfies the request, unless the package is
            # serfd itself.
            for name in given.keys() & self._pip.own.keys():
                if installation.is_own_name(name) or not self._pip.has(given[name]["source"]):
                    version = self._pip.own[name]
                    raise CommandFailure(f"serfd already has {name} {version}, which must stay")
            self._build(requested | given, Path(fetched), is_offline=False)

    def remove(self, names: Sequence[str]) -> None:
        """Remove these packages, and the libraries that only they need. Raises CommandFailure."""
        requested = self.old.requested()
        for name in names:
            if normalized(name) not in requested:
                known = ", ".join(requested) or "none"
                raise CommandFailure(
                    f"{name} was not installed by this command; these were: {known}"
                )
        gone = set(map(normalized, names))
        self.rebuild({name: package for name, package in requested.items() if name not in gone})

    def rebuild(self, requested: Requested) -> None:
        """Install these packages from the kept wheels, or else with an index.

        Raises CommandFailure.
        """
        with TemporaryDirectory() as fetched:
            try:
                self._build(requested, Path(fetched), is_offline=True)
            except CommandFailure:
                self._build(requested, Path(fetched), is_offline=False)

    def activate(self, generation: Generation) -> None:
        """Let all programs that start from now on see this generation."""
        os.sync()  # or after a power failure the link could lead to empty files
        link = self._link.with_name("next")
        link.unlink(missing_ok=True)
        if generation.folder.exists():
            link.symlink_to(generation.folder.name)
            link.replace(self._link)
        else:
            self._link.unlink(missing_ok=True)

    def _fetch(self, source: str, folder: Path) -> tuple[str, dict[str, Any]]:
        """Put the wheel of one package into `folder`; return its name and its entry."""
        found = _EXTRAS.search(source)
        extras = found[0] if found else ""
        # As for pip, a bare word is a package's name even if a file has that name too.
        path = source.removesuffix(extras)
        if ("/" in path or "." in path) and os.path.exists(path):
            source = os.path.abspath(path) + extras
        with TemporaryDirectory() as alone:
            self._pip.fetch([source], Path(alone))
            [wheel] = Path(alone).glob("*.whl")
            shutil.move(wheel, folder / wheel.name)
        entry = {"source": source, "extras": extras, "wheel": wheel.name}
        return normalized(wheel.name.partition("-")[0]), entry

    def _build(self, requested: Mapping[str, Any], fetched: Path, *, is_offline: bool) -> None:
        """Fill the new generation. `fetched` has the requested wheels that replace kept ones."""
        new = self.new
        kept = self.old.wheels

        def keep_wheel(wheel: str) -> None:
            shutil.copy(fetched / wheel if (fetched / wheel).exists() else kept / wheel, new.wheels)

        shutil.rmtree(new.folder, ignore_errors=True)
        new.site.mkdir(parents=True)
        new.wheels.mkdir()
        entries: Requested = {}
        for name, wanted in requested.items():
            if name in self._pip.own:
                continue  # this release of serfd brings it along
            entry = wanted
            wheel = wanted["wheel"]
            if not (fetched / wheel).exists() and not _fits_this_python(wheel):
                if is_offline:
                    raise CommandFailure(f"{wheel} is for another Python")
                entry = wanted | self._fetch(wanted["source"], fetched)[1]
            keep_wheel(entry["wheel"])
            entries[name] = entry
        # The requested packages that serfd already brings along; only their extras are installed.
        bundled = {name: package for name, package in requested.items() if name not in entries}
        requirements = [
            f"{new.wheels / package['wheel']}{package['extras']}" for package in entries.values()
        ]
        requirements += [
            package["wheel"].partition("-")[0] + package["extras"]
            for package in bundled.values()
            if package["extras"]
        ]
        if requirements:
            pip_options = ["--find-links", str(kept)] if kept.exists() else []
            pip_options += ["--no-index"] if is_offline else []
            if libraries := self._pip.missing_libraries(requirements, pip_options):
                self._pip.fetch(libraries, new.wheels, pip_options)
        if wheels := sorted(new.wheels.glob("*.whl")):
            self._pip.unpack(wheels, new.site)
        # A package that serfd brings along stays requested, for `remove` and for a downgrade.
        for package in bundled.values():
            keep_wheel(package["wheel"])
        record = new.folder / _REQUESTED
        record.touch(0o600)  # a URL may contain a password
        record.write_text(json.dumps({"version": FORMAT, "packages": entries | bundled}, indent=2))
        (new.folder / installation.BUILT_FOR).write_text(installation.environment())


@contextmanager
def changing(root: Path, pip: Pip) -> Iterator[PackageChange]:
    """Wait for other changes to end; afterwards delete all generations but the current one."""
    umask = os.umask(0o022)  # the service's user must be able to read everything
    try:
        root.mkdir(exist_ok=True)
        with open(root / "lock", "wb", opener=lambda path, how: os.open(path, how, 0o600)) as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            try:
                yield PackageChange(root, pip)
            finally:
                current = (root / "current").resolve().name
                for folder in root.iterdir():
                    if folder.name.isdecimal() and folder.name != current:
                        shutil.rmtree(folder)
    finally:
        os.umask(umask)


def _fits_this_python(wheel: str) -> bool:
    abis = wheel.split("-")[-2].split(".")  # a wheel may have several, as in `abi3.abi3t`
    own_abi = f"cp{sys.version_info.major}{sys.version_info.minor}"
    return any(abi in ("none", "abi3", own_abi) for abi in abis)
