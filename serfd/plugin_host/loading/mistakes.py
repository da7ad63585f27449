"""Explains an exception of a plugin's code: the user's own line, and what to write instead."""

import errno
import os
import re
import sys
import traceback
from collections.abc import Iterator
from contextlib import suppress
from importlib.util import find_spec
from pathlib import Path

from serfd.base.installation import are_added_packages_outdated, install_command, is_own_name
from serfd.base.text import nearest
from serfd.events import Member
from serfd.plugin_host.api.plugin_agent import PluginAgent
from serfd.plugin_host.loading.drop_ins import INIT
from serfd.plugin_host.loading.options import PluginOptions

IMPORT_HOOKIMPL = "`from serfd.hooks import hookimpl`"
"""The line with which a plugin gets the marker for its hooks, as errors quote it."""

_PACKAGE_OF = {
    "yaml": "pyyaml",
    "dns": "dnspython",
    "dateutil": "python-dateutil",
    "jwt": "pyjwt",
    "OpenSSL": "pyopenssl",
    "paho": "paho-mqtt",
    "bs4": "beautifulsoup4",
    "grpc": "grpcio",
    "dotenv": "python-dotenv",
    "PIL": "pillow",
    "git": "gitpython",
    "serial": "pyserial",
    "telegram": "python-telegram-bot",
    "ldap": "python-ldap",
    "prometheus_client": "prometheus-client",
    "slack_sdk": "slack-sdk",
    **{name: name for name in ("aiohttp", "boto3", "cryptography", "docker", "httpx", "jinja2")},
    **{name: name for name in ("kubernetes", "paramiko", "psutil", "pymysql", "redis", "requests")},
}
"""The PyPI package of common modules. The advice names no other package: one that merely has the
module's name may be anybody's, and root would install it."""
_SINCE_PYTHON_3 = {"urllib2": "urllib.request", "httplib": "http.client"}

_NO_MARKER = re.compile(r"'hookimpl'|'hook' from 'serfd|'serfd[.\w]*' has no attribute 'hook'")
"""Matches Python's errors for a plugin that seeks `hookimpl` in the wrong place, or as `hook`."""

_MARKER_OPTION = re.compile(r"HookimplMarker.* unexpected keyword argument '(\w+)'")
"""Matches Python's error for an argument that `@hookimpl` lacks; the group is its name."""

_GUESSES = {
    (PluginAgent, "log|logging"): "use agent.logger",
    (PluginAgent, "config|conf|cfg|options|settings"): (
        "give the hook the argument `settings`, and the plugin a `class Settings(Struct)`"
    ),
    (PluginAgent, "(set|add)_tags?"): "use agent.update_tags",
    (PluginAgent, "data_dir|dir|directory"): "use agent.state_dir",
    (PluginAgent | Member, "hostname|node|node_name"): "did you mean 'name'?",
    (Member, "host"): "a member has a name and an ip",
}
"""The advice for attributes that people expect, by a class and a pattern of their names."""
_WRONG_USES = {
    r"'Settings' object (is not subscriptable|has no attribute 'get')": "write settings.NAME",
    r"'Member' object (is not subscriptable|has no attribute 'get')": (
        "write member.name or member.tags[KEY]"
    ),
    r"type Member is not JSON serializable": "pass member.as_json() for each member",
    r"'method' object is not (iterable|subscriptable)": "call the method, with ()",
    r"no (running|current) event loop": "asyncio runs in hooks that are defined with async def",
}
"""The advice for other errors, by a pattern of Python's message."""


def own_line(error: BaseException, module: str, path: Path | None) -> str:
    """Return the innermost `FILE:LINE` of an error that is in a plugin's own code; "" if none is.

    That code is the package of `module`, and the plugin's file or folder `path`, if it has one.
    """

    def is_in_folder(file: str) -> bool:
        return bool(path and Path(file).is_relative_to(path) and "/site-packages/" not in file)

    if isinstance(error, SyntaxError) and is_in_folder(str(error.filename or "")):
        return f"{error.filename}:{error.lineno}"
    package = module.partition(".")[0]
    place = ""
    for frame, line in traceback.walk_tb(error.__traceback__):
        file = frame.f_code.co_filename
        home = str(frame.f_globals.get("__name__"))
        # Generated code, such as a dataclass's `__init__`, has the module's globals but no file.
        if is_in_folder(file) or (home.partition(".")[0] == package and not file.startswith("<")):
            place = f"{file}:{line}"
    if not place and isinstance(error, SyntaxError) and error.filename:  # in an installed package
        return f"{error.filename}:{error.lineno}"
    return place


def advice_for(error: BaseException, path: Path | None) -> str:
    """Return the fix for a common mistake of the plugin at `path`; "" if none is known."""
    with suppress(Exception):  # the error's objects are the plugin's; even isinstance() can raise
        return _advice(error, path)
    return ""


def _advice(error: BaseException, path: Path | None) -> str:
    text = str(error)
    if isinstance(error, ImportError | NameError | AttributeError) and _NO_MARKER.search(text):
        return f"write {IMPORT_HOOKIMPL}, and mark each hook with @hookimpl"
    option = _MARKER_OPTION.match(text)
    if option and option[1] in PluginOptions._fields:
        return f"{option[1]} belongs in the plugin's table [plugins.NAME] of the configuration"
    if isinstance(error, ImportError):
        return _for_import(error, path)
    if isinstance(error, NameError):
        return _for_name(error.name or "")
    if isinstance(error, FileNotFoundError) and error.filename and path is not None:
        return _for_file(os.fsdecode(error.filename), path if path.is_dir() else path.parent)
    if isinstance(error, OSError) and error.errno == errno.EROFS:
        return (
            "under systemd, write to agent.state_dir, or declare the path with needed_permissions "
            "(docs/operate/permissions.md)"
        )
    if text.startswith("SQLite objects created in a thread"):
        return "open the connection in the function that uses it"
    if isinstance(error, TypeError | AttributeError | RuntimeError):
        for pattern, advice in _WRONG_USES.items():
            if re.search(pattern, text):
                return advice
    return _for_attribute(error.obj, error.name or "") if isinstance(error, AttributeError) else ""


def _for_name(name: str) -> str:
    if name in ("agent", "settings"):
        return f"give the function the argument `{name}`"
    if name in getattr(sys.modules.get("serfd.hooks"), "__all__", ()):
        return f"write `from serfd.hooks import {name}`"
    return ""


def _for_file(name: str, folder: Path) -> str:
    if os.path.exists(name) or not os.path.exists(folder / name):
        return ""
    try:
        directory = os.getcwd()
    except FileNotFoundError:
        directory = "which has been deleted"
    return (
        f"that path is relative to the working directory, {directory}; "
        f"write Path(__file__).parent / {name!r}"
    )


def _for_attribute(holder: object, name: str) -> str:
    for (kind, pattern), advice in _GUESSES.items():
        if isinstance(holder, kind) and re.fullmatch(pattern, name):
            return advice
    if isinstance(holder, tuple) and holder and isinstance(holder[0], Member):
        return "the hook gets several members, so write `for member in members:`"
    if isinstance(holder, PluginAgent | Member) and not hasattr(type(holder), name):
        near = nearest(
            name,
            (attribute for attribute in dir(holder) if not attribute.startswith("_")),
            cutoff=0.75,
        )
        return f"did you mean {near!r}?" if near else ""
    return ""


def _for_import(error: ImportError, path: Path | None) -> str:
    """Advise installing a package only if nothing else explains why the import has failed."""
    as_folder = f"put both into a folder, the plugin as {INIT}, and write `from . import "
    if "no known parent package" in str(error):
        return f"to import another file, {as_folder}NAME`"
    module = error.name or ""
    is_missing = isinstance(error, ModuleNotFoundError)
    if is_missing and module == "serfd_client":
        return "in a plugin, that module is serfd.client: `import serfd.client as serfd_client`"
    if is_own_name(module.partition(".")[0] if is_missing else module) or module == "serf":
        return f"a plugin imports serfd's API from serfd.hooks, as in {IMPORT_HOOKIMPL}"
    if not (is_missing and module) or module in sys.stdlib_module_names:
        return ""
    if module.startswith("serfd_plugin_"):  # a pickle names a file that was renamed
        return ""
    if are_added_packages_outdated():
        return "serfd or Python was upgraded, so run serfctl plugin rebuild"
    if "." in module:
        return ""  # its package is there, so the name is wrong or the version is
    importer = {Path(frame.filename) for frame in traceback.extract_tb(error.__traceback__)[-1:]}

    def has_module(folder: Path) -> bool:
        """A file that imports its own name means a library, as `redis.py` does."""
        files = {folder / f"{module}.py", folder / module / INIT}
        return any(
            os.path.isfile(file) and path not in (file, file.parent) for file in files - importer
        )

    if path is not None and path.is_dir() and has_module(path):
        return f"import a module of the plugin's folder with `from . import {module}`"
    if path is not None and has_module(path.parent):
        return f"a plugin cannot import the files beside it, so {as_folder}{module}`"
    for meant in _modules_like(module):
        return f"did you mean {meant!r}?"
    if package := _PACKAGE_OF.get(module):
        return f"to install it, try: {install_command(package)}"
    return (
        "to install it, look up the name of its package in the library's documentation, and run: "
        + install_command("PACKAGE")
    )


def _modules_like(name: str) -> Iterator[str]:
    """Yield the modules at hand that differ from `name` by an old name, a plural or a swap."""
    if name in _SINCE_PYTHON_3:
        yield _SINCE_PYTHON_3[name]
    letters = sorted(name.lower().removesuffix("s"))
    for other in sorted(sys.stdlib_module_names):
        if other[0] == name[0].lower() and sorted(other.removesuffix("s")) == letters:
            yield other
    if f"{name}s" in sys.modules or find_spec(f"{name}s"):
        yield f"{name}s"
