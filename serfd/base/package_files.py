"""Files that come with serfd beside its code: in an installed wheel, or in its source."""

import os

import serfd

_PACKAGE = os.path.dirname(os.path.abspath(serfd.__file__))


def bundled_plugins() -> str:
    """The directory of the plugins that come with serfd."""
    return _either("bundled_plugins", "plugins")


def example_config() -> str:
    """The text of an example configuration with every setting."""
    return _text(_either("packaged/serfd.toml", "conf/serfd.toml"))


def unit(program: str) -> str:
    """The text of a unit for systemd that starts `program`, an absolute path."""
    text = _text(_either("packaged/serfd.service", "packaging/systemd/serfd.service"))
    return text.replace("/usr/bin/serfd", _as_word(program))


def drain_unit(serfctl: str) -> str:
    """The text of the unit that drains the machine with `serfctl`, an absolute path."""
    name = "serfd-drain.service"
    text = _text(_either(f"packaged/{name}", f"packaging/systemd/{name}"))
    return text.replace("/usr/bin/serfctl", _as_word(serfctl))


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
