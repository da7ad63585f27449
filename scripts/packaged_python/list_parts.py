"""Run by the copy: `list_parts.py ORIGINAL`. Writes its parts' licenses and versions into it.

`components.json` has the parts in the form of CycloneDX, for the SBOM of a release.
"""

import ctypes
import ensurepip
import importlib
import json
import platform
import re
import shutil
import sys
from collections.abc import Callable
from pathlib import Path
from types import ModuleType
from typing import NamedTuple

_COPY = Path(sys.prefix)
_LICENSES = Path(__file__).parents[2] / "packaging/python-licenses"


class Library(NamedTuple):
    """A library that a module uses. It is the host's, a file of the copy, or linked in."""

    name: str
    license: str
    """Its identifier in SPDX."""
    module: str
    files: str
    """A pattern for how the names of its shared libraries begin."""
    version: Callable[[ModuleType], str]
    """Returns a text with its version; empty if this build does not tell."""


def _attribute(name: str) -> Callable[[ModuleType], str]:
    return lambda module: str(getattr(module, name))


def _c_function(name: str) -> Callable[[ModuleType], str]:
    def call(module: ModuleType) -> str:
        function = getattr(ctypes.CDLL(getattr(module, "__file__", None)), name, None)
        if function is None:
            return ""
        function.restype = ctypes.c_char_p
        return str(function().decode())

    return call


def _pkg_config(name: str) -> Callable[[ModuleType], str]:
    def read(_module: ModuleType) -> str:
        file = Path(sys.argv[1], f"lib/pkgconfig/{name}.pc")
        return file.read_text().partition("Version:")[2] if file.exists() else ""

    return read


LIBRARIES = (
    Library("bzip2", "bzip2-1.0.6", "_bz2", "libbz2", _c_function("BZ2_bzlibVersion")),
    Library("expat", "MIT", "pyexpat", "libexpat", _attribute("EXPAT_VERSION")),
    Library("libedit", "BSD-3-Clause", "readline", "libedit|libreadline", _pkg_config("libedit")),
    Library("libffi", "MIT", "_ctypes", "libffi", _c_function("ffi_get_version")),
    Library("liblzma", "0BSD", "_lzma", "liblzma", _c_function("lzma_version_string")),
    Library("libuuid", "BSD-3-Clause", "_uuid", "libuuid", _pkg_config("uuid")),
    Library("mpdecimal", "BSD-2-Clause", "_decimal", "libmpdec",
            _attribute("__libmpdec_version__")),
    Library("ncurses", "X11", "_curses", "libncurses|libtinfo", _c_function("curses_version")),
    Library("openssl", "Apache-2.0", "_ssl", "libssl|libcrypto", _attribute("OPENSSL_VERSION")),
    Library("sqlite", "blessing", "_sqlite3", "libsqlite3", _attribute("sqlite_version")),
    Library("zlib", "Zlib", "zlib", r"libz\.", _attribute("ZLIB_RUNTIME_VERSION")),
    Library("zstd", "BSD-3-Clause", "_zstd", "libzstd", _attribute("zstd_version")),
)  # fmt: skip


def main() -> None:
    """Write `licenses` and `components.json`. Exits with the cause if a library is unknown."""
    _refuse_unknown_libraries()
    licenses = _COPY / "licenses"
    licenses.mkdir()
    [pythons_own] = _COPY.glob("lib/python3*/LICENSE.txt")
    incorporated = (_LICENSES / "python.txt").read_bytes()
    (licenses / "python.txt").write_bytes(pythons_own.read_bytes() + b"\n" + incorporated)
    components = [
        _component("generic", "python", platform.python_version(), "Python-2.0"),
        _component("pypi", "pip", ensurepip.version(), "MIT"),  # its wheel has its licenses
    ]
    for library in LIBRARIES:
        try:
            module = importlib.import_module(library.module)
        except ModuleNotFoundError:
            continue
        if _is_hosts(library):
            continue
        shutil.copy(_LICENSES / f"{library.name}.txt", licenses)
        number = re.search(r"\d+(\.\d+)+", library.version(module))
        version = number[0] if number else ""
        components.append(_component("generic", library.name, version, library.license))
    (_COPY / "components.json").write_text(json.dumps(components, indent=2) + "\n")


def _refuse_unknown_libraries() -> None:
    known = "|".join(["libpython", *(library.files for library in LIBRARIES)])
    for file in _COPY.glob("lib/*.so*"):
        if not re.match(known, file.name):
            sys.exit(f"it needs {file.name}, whose license is not in packaging/python-licenses")


def _is_hosts(library: Library) -> bool:
    maps = Path("/proc/self/maps").read_text()
    loaded = re.findall(rf" (/.*/(?:{library.files})[^/\n]*)\n", maps)
    return any(not Path(path).is_relative_to(_COPY) for path in loaded)


def _component(kind: str, name: str, version: str, license_id: str) -> dict[str, object]:
    url = f"pkg:{kind}/{name}"
    component: dict[str, object] = {
        "type": "library",
        "name": name,
        "bom-ref": url,
        "purl": url,
        "licenses": [{"license": {"id": license_id}}],
    }
    if version:
        component |= {"version": version, "purl": f"{url}@{version}"}
    return component


if __name__ == "__main__":
    main()
