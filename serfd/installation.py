"""How to add a Python package to this installation of serfd."""

import os
import shlex
import sys
from importlib.util import find_spec

_DEBIAN_PREFIX = "/usr/lib/serfd"
_DEBIAN_NAMES = {"pyopenssl": "openssl"}


def install_command(*packages: str) -> str:
    """Return the shell command that installs packages, given by their names on PyPI."""
    python, venv = sys.executable or "python3", _venv_settings()
    if sys.prefix == _DEBIAN_PREFIX and venv.get("include-system-site-packages") == "true":
        packages = tuple(f"python3-{_DEBIAN_NAMES.get(name, name)}" for name in packages)
        command = ["apt", "install"]
    elif os.path.exists(os.path.join(sys.prefix, "pipx_metadata.json")):
        command = ["pipx", "inject", os.path.basename(sys.prefix)]
    elif find_spec("pip") is not None:
        command = [python, "-m", "pip", "install"]
    elif "uv" in venv:
        command = ["uv", "pip", "install", "--python", python]
    else:
        command = ["pip", "--python", python, "install"]
    return shlex.join([*command, *packages])


def _venv_settings() -> dict[str, str]:
    try:
        with open(os.path.join(sys.prefix, "pyvenv.cfg"), errors="replace") as file:
            lines = [line.partition("=") for line in file]
    except OSError:
        return {}
    return {key.strip(): value.strip() for key, _, value in lines}
