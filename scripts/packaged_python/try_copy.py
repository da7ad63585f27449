"""Run by the copy. Exits with the cause if it would not work on a host that lacks the original."""

import importlib
import re
import sys
import sysconfig
from pathlib import Path

_COPY = Path(sys.executable).parents[1]
_STDLIB = Path(sysconfig.get_path("stdlib"))
_NEEDED_MODULES = ("ctypes", "sqlite3", "ssl", "zlib")
_HOSTS_CERTIFICATES = ("/etc/ssl/certs", "/usr/lib/ssl/certs")


def main() -> None:
    """Make each check."""
    if Path(sys.prefix) != _COPY:
        sys.exit(f"its copy takes the standard library from {sys.prefix}")
    _import_compiled_modules()
    _check_libraries()
    _check_certificates()
    if not any(_STDLIB.glob("ensurepip/_bundled/pip-*.whl")):
        sys.exit("its module ensurepip has no wheel of pip, which `serfctl plugin install` needs")


def _import_compiled_modules() -> None:
    compiled = [path.name.partition(".")[0] for path in _STDLIB.glob("lib-dynload/*.so")]
    for name in (*_NEEDED_MODULES, *compiled):
        try:
            importlib.import_module(name)
        except ImportError as error:
            sys.exit(f"its copy cannot import {name}: {error}")


def _check_libraries() -> None:
    loaded = re.findall(r" (/.*\.so\b.*)", Path("/proc/self/maps").read_text())
    for path in loaded:
        if not path.startswith((f"{_COPY}/", "/usr/lib/", "/lib/")):
            sys.exit(f"its copy loads {path}, which is neither in it nor in the distribution")


def _check_certificates() -> None:
    import ssl  # only now is it known to exist

    folder = ssl.get_default_verify_paths().openssl_capath
    if folder not in _HOSTS_CERTIFICATES:
        sys.exit(f"its OpenSSL trusts the certificates in {folder}, and not the host's")


if __name__ == "__main__":
    main()
