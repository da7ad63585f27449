"""Files that come with serfd beside its code: in an installed wheel, or in its source."""

import os
lazy import re
lazy from collections.abc import Sequence

import serfd

_PACKAGE = os.path.dirname(os.path.abspath(serfd.__file__))
_SERFD = "/usr/bin/serfd"
_SERFCTL = "/usr/bin/serfctl"
"""The paths of the two programs in the units' sources."""


def bundled_plugins() -> str:
    """The directory of the plugins that come with serfd."""
    return _either("bundled_plugins", "plugins")


def example_config() -> str:
    """The text of an example configuration with every setting."""
    return _text(_either("packaged/serfd.toml", "conf/serfd.toml"))


def units(program: str, launcher: "Sequence[str]" = ()) -> dict[str, str]:
    """The texts of systemd's units by their names, for the program serfd at an absolute path.

    The two for `run_as` are included if there is a `launcher`, the start of its command line.
    """
    # pipx and others link to the programs from elsewhere, perhaps only to this one.
    serfctl = os.path.join(os.path.dirname(os.path.realpath(program)), "serfctl")
    # serfd's own unit comes last, so that those which it names are installed before it.
    return {
        **(_run_as_units(launcher) if launcher else {}),
        "serfd-tmp.service": _unit("serfd-tmp.service"),
        "serfd-drain.service": _unit("serfd-drain.service").replace(_SERFCTL, _as_word(serfctl)),
        "serfd.service": _unit("serfd.service").replace(_SERFD, _as_word(program)),
    }


def _run_as_units(launcher: "Sequence[str]") -> dict[str, str]:
    line = f"ExecStart={' '.join(map(_as_word, launcher))} \\"
    service = re.sub("(?m)^ExecStart=.*", lambda _: line, _unit("serfd-run-as@.service"))
    return {"serfd-run-as@.service": service, "serfd-run-as.socket": _unit("serfd-run-as.socket")}


def _unit(name: str) -> str:
    return _text(os.path.join(_either("packaged/systemd", "packaging/systemd"), name))


def _as_word(path: str) -> str:
    """Escape a path for a command line in a systemd unit."""
    path = path.replace("%", "%%")
    return f'"{path}"' if " " in path else path


def _either(installed: str, in_source: str) -> str:
    """Return the path of a file within the installed package, or else in the source tree."""
    # pyproject.toml puts them there ("force-include").
    path = os.path.join(_PACKAGE, installed)
    return path if os.path.exists(path) else os.path.join(os.path.dirname(_PACKAGE), in_source)


def _text(path: str) -> str:
    with open(path, encoding="utf-8") as file:
        return file.read()
