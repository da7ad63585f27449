"""Copy the Python that runs this program: `make_copy.py ROOT PREFIX`.

The copy is made in ROOT/PREFIX, and will be installed as PREFIX. It must read no file from the
original's directory: on another host, that may be missing, or belong to any user.
"""

import importlib
import os
import pprint
import re
import shutil
import subprocess
import sys
import sysconfig
from pathlib import Path
from typing import NoReturn

_ORIGINAL = Path(sys.base_prefix).resolve()
_NAME = f"python{sysconfig.get_python_version()}"
_PROGRAM = Path("bin", _NAME)
_STDLIB = Path("lib", _NAME)
_HEADERS = Path("include", _NAME)
"""With these, `serfctl plugin install` can compile a library that has no wheel."""
_SETTINGS_MODULE = sysconfig._get_sysconfigdata_name()  # type: ignore[attr-defined]
_SETTINGS = importlib.import_module(_SETTINGS_MODULE).build_time_vars
_LEFT_OUT = shutil.ignore_patterns(
    # What was added to the original, and what describes its build.
    "site-packages", "sitecustomize.py", "__pycache__", "EXTERNALLY-MANAGED", "config-3.*",
    "build-details.json", "_sysconfig_vars*", "_sysconfigdata*",
    # Tests and windows.
    "test", "_*test*.so", "xx*.so", "idlelib", "tkinter", "_tkinter*", "turtle*",
    # The terminal's libraries, of which readline is under the GPL.
    "curses", "_curses*", "readline.*",
)  # fmt: skip


def main(root: Path, prefix: str) -> None:
    """Make the copy, try it, and list its parts. Exits with the cause if it does not work."""
    if sys.abiflags:
        _refuse("it is a free-threaded or a debug build, which serfd's libraries do not fit")
    copy = root.resolve() / prefix.lstrip("/")
    try:
        _copy_files(copy)
        _drop_own_databases(copy)
        _write_settings(copy, prefix)
        for binary in _copy_libraries(copy):
            if "conda" in sys.version.lower():
                binary.write_bytes(_relocated(binary.read_bytes(), prefix))
            _strip(binary)
            _relink(binary, copy / "lib")
        _run_with_copy(copy, "try_copy.py")
        _run_with_copy(copy, "list_parts.py", _ORIGINAL)
    except OSError as error:
        _refuse(str(error))
    except subprocess.CalledProcessError as error:
        _refuse(error.stderr.strip() or str(error))


def _refuse(cause: str) -> NoReturn:
    sys.exit(
        f"The Python in {_ORIGINAL} cannot be packaged: {cause}\n"
        "Choose another with `make deb PYTHON=PATH`; docs/start/install.md says how to get one."
    )


def _copy_files(copy: Path) -> None:
    shutil.copytree(_ORIGINAL / _STDLIB, copy / _STDLIB, ignore=_LEFT_OUT)
    shutil.copytree(_ORIGINAL / _HEADERS, copy / _HEADERS)
    (copy / "bin").mkdir()
    shutil.copy(_ORIGINAL / _PROGRAM, copy / _PROGRAM)


def _drop_own_databases(copy: Path) -> None:
    """Keep `dbm.gnu` and `dbm.ndbm` only if they use the host's libraries, which are copyleft."""
    for module in (copy / _STDLIB).glob("lib-dynload/_*dbm.*"):
        libraries = _libraries_of([_ORIGINAL / module.relative_to(copy)])
        databases = [path for name, path in libraries.items() if re.match("lib(db|gdbm)", name)]
        if not any(map(_is_hosts, databases)):
            module.unlink()


def _write_settings(copy: Path, prefix: str) -> None:
    """Write the module that `sysconfig` reads, with the new paths and the host's time zones."""
    folders = [_SETTINGS[name] for name in ("abs_builddir", "abs_srcdir", "prefix")]
    old = re.compile("|".join(map(re.escape, filter(None, folders))))
    settings = {
        name: old.sub(prefix, value) if isinstance(value, str) else value
        for name, value in _SETTINGS.items()
    }
    settings |= {"TZPATH": "/usr/share/zoneinfo", "WHEEL_PKG_DIR": ""}
    text = pprint.pformat(settings, width=sys.maxsize)
    (copy / _STDLIB / f"{_SETTINGS_MODULE}.py").write_text(f"build_time_vars = {text}\n")


def _copy_libraries(copy: Path) -> list[Path]:
    """Copy the libraries that came with the original. Return all compiled files of the copy."""
    binaries = [copy / _PROGRAM, *copy.rglob("*.so")]
    originals = [_ORIGINAL / binary.relative_to(copy) for binary in binaries]
    for name, library in _libraries_of(originals).items():
        # serfd's libraries use the host's libstdc++, which needs the host's libgcc.
        if not (_is_hosts(library) or name.startswith("libgcc_s")):
            binaries.append(shutil.copyfile(library, copy / "lib" / name))
    return binaries


def _libraries_of(binaries: list[Path]) -> dict[str, Path]:
    found = re.findall(r"(\S+) => (/.*) \(", _output("ldd", *binaries))
    return {name: Path(path).resolve() for name, path in found}


def _is_hosts(library: Path) -> bool:
    """Whether a library is the distribution's, so that the package can depend on it."""
    is_in_system = library.is_relative_to("/usr/lib") or library.is_relative_to("/lib")
    return is_in_system and not library.name.startswith("libpython")


def _relocated(binary: bytes, prefix: str) -> bytes:
    """Replace the paths that conda has written into a file, such as that of the certificates.

    Each string must keep its place. conda leaves room for a long path, and fills it with zeros.
    """
    old = os.fsencode(_SETTINGS["prefix"])

    def replaced(room: re.Match[bytes]) -> bytes:
        string = room[0].rstrip(b"\0")
        string = string.replace(old + b"/ssl", b"/etc/ssl").replace(old + b"/var", b"/var")
        string = string.replace(old, os.fsencode(prefix))
        if len(string) >= len(room[0]):
            _refuse(f"a compiled file has no room for the path {os.fsdecode(string)}")
        return string.ljust(len(room[0]), b"\0")

    return re.sub(re.escape(old) + rb"[^\0]*\0+", replaced, binary)


def _strip(binary: Path) -> None:
    """Remove the symbols for debuggers, unless BOLT has optimized the file: strip can break it."""
    sections = _output("readelf", "--wide", "--sections", binary)
    if ".debug_info" in sections and ".bolt" not in sections:
        _output("strip", "--strip-unneeded", binary)


def _relink(binary: Path, libraries: Path) -> None:
    """Let a file find the copied libraries, wherever the package is unpacked."""
    folders = _output("patchelf", "--print-rpath", binary).strip().split(":")
    if not all(folder.startswith("$ORIGIN") for folder in folders):
        relative = os.path.relpath(libraries, binary.parent)
        _output("patchelf", "--set-rpath", f"$ORIGIN/{relative}", binary)


def _run_with_copy(copy: Path, program: str, *arguments: Path) -> None:
    # The builder's variables, such as LD_LIBRARY_PATH, are not set on the hosts.
    _output("env", "-i", copy / _PROGRAM, "-IB", Path(__file__).with_name(program), *arguments)


def _output(*command: str | Path) -> str:
    return subprocess.run(command, capture_output=True, text=True, check=True).stdout


if __name__ == "__main__":
    main(Path(sys.argv[1]), sys.argv[2])
