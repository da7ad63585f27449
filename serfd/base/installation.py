"""How to add a Python package to this installation of serfd."""

import os
import re
import shlex
import sys
from importlib.util import find_spec

import serfd

ADDED_PACKAGES = "/var/lib/serfd-packages"
"""Where `serfctl plugin install` keeps packages. The Debian package's `rules` name it too."""
BUILT_FOR = "built-for"
"""The file there that has the `environment` for which the packages were installed."""

_DEBIAN_PREFIX = "/usr/lib/serfd"


def install_command(*packages: str) -> str:
    """Return the shell command that installs packages, given by their names on PyPI."""
    python = sys.executable or "python3"
    if is_debian_package():
        command = ["serfctl", "plugin", "install"]
    elif os.path.exists(os.path.join(sys.prefix, "pipx_metadata.json")):
        command = ["pipx", "inject", os.path.basename(sys.prefix)]
    elif find_spec("pip") is not None:
        command = [python, "-m", "pip", "install"]
    elif _is_made_by_uv():
        command = ["uv", "pip", "install", "--python", python]
    else:
        command = ["pip", "--python", python, "install"]
    return shlex.join([*command, *packages])


def is_own_name(requirement: str) -> bool:
    """Whether a requirement, such as `serfd[tls]`, would look up a name of this project on PyPI.

    The project is not published there, so a package of that name would be a stranger's.
    """
    return bool(re.fullmatch(r"(?i)(serfd([-_]client)?|serfctl) *([\[<>=!~;][^@]*)?", requirement))


def is_debian_package() -> bool:
    """Whether this serfd was installed from its Debian package."""
    return sys.prefix == _DEBIAN_PREFIX


def environment() -> str:
    """Return the versions of Python and of the packages that are installed beside serfd."""
    beside = os.listdir(os.path.dirname(os.path.dirname(os.path.abspath(serfd.__file__))))
    packages = sorted(name for name in beside if name.endswith(".dist-info"))
    return "".join(f"{line}\n" for line in (sys.implementation.cache_tag, *packages))


def are_added_packages_outdated() -> bool:
    """Whether the Debian package has added packages that were installed for other versions."""
    try:
        with open(os.path.join(ADDED_PACKAGES, "current", BUILT_FOR), errors="replace") as file:
            return is_debian_package() and file.read() != environment()
    except OSError:
        return False


def _is_made_by_uv() -> bool:
    try:
        with open(os.path.join(sys.prefix, "pyvenv.cfg"), errors="replace") as file:
            return any(line.partition("=")[0].strip() == "uv" for line in file)
    except OSError:
        return False
