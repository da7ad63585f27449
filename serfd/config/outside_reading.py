"""Fetches the variables and the files that the tables [from_env] and [from_file] name.

A secret that somebody appends to a file lands in its last table, where it looks like the name of a
variable or a file. So errors quote only names that exist or have a usual form.
"""

from __future__ import annotations

import os
import re
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from serfd.base import user_files
from serfd.base.errors import ConfigError, UnavailableError
from serfd.config.outside import FROM_ENV, OUTSIDE_TABLES, OutsideText, Variables

_PROTECTIONS = ("encrypt_key", "keyring_file", "rpc_auth")
"""The settings whose variable may not be optional (`"NAME?"`)."""
_TLS_TABLES = ("rpc_tls", "tls")
_TLS_FILES = ("certificate", "private_key", "client_authority")
_USUAL_VARIABLE = r"[A-Z]+(\d[A-Z]?)?(_[A-Z0-9]+)*"
_USUAL_PATH = r"/(etc|home|mnt|opt|run|secrets|srv|tmp|usr|var|vault)/[\w./-]+"
_CREDENTIALS = "/run/credentials/serfd.service"
_IF_KEY = "; write the key in base64, which a Kubernetes Secret takes in stringData"
_IF_VALUE = ". If that is the value itself, move it above the first [table] of the file"


@dataclass(eq=False, repr=False)
class OutsideTable:
    """The table [from_env] or [from_file] of one configuration file."""

    file: str
    name: str
    """The name of the table."""
    variables: Variables
    with_line: Callable[[str, str], str]
    """Returns `FILE:LINE` for a file and a place in it."""
    stand_in: Callable[[str], str]
    """Returns the file to read in place of one that the table names."""

    @property
    def source(self) -> str:
        """The name of the source that the table stands for."""
        return f"{self.file} [{self.name}]"

    def fetch(self, origins: object, keys: tuple[str, ...] = ()) -> Any:
        """Return the table, or its part at `keys`, with an `OutsideText` in place of each name.

        The result lacks the optional variables that are unset, and the tables and lists that have
        nothing else. Raises ConfigError.
        """
        if isinstance(origins, dict):
            table = {key: self.fetch(origin, (*keys, key)) for key, origin in origins.items()}
            return {key: value for key, value in table.items() if value}
        if isinstance(origins, list) and keys:
            values = [self.fetch(origin, keys) for origin in origins]
            return [value for value in values if value]
        try:
            text = self._text(origins, keys)
        except ConfigError as error:
            place = ".".join((self.name, *keys))
            line = self.with_line(self.file, place)
            raise type(error)(f"{line}: {place}: {error}") from None
        text.keys = keys
        text.source = self.source
        return text

    def _text(self, origin: object, keys: tuple[str, ...]) -> OutsideText:
        if not keys or keys[0] in OUTSIDE_TABLES:
            raise ConfigError(f"expected a table of settings, as in {self.name}.tags.role")
        if self.name == FROM_ENV:
            return self._variable(origin, keys)
        return self._content(origin, keys)

    def _variable(self, origin: object, keys: tuple[str, ...]) -> OutsideText:
        if not (isinstance(origin, str) and re.fullmatch(r"[A-Za-z_]\w*\??", origin, re.ASCII)):
            raise ConfigError(f'expected a variable\'s name without $, such as "ROLE"{_IF_VALUE}')
        name = origin.removesuffix("?")
        is_optional = name != origin
        if is_optional and keys[0] in _PROTECTIONS:
            raise ConfigError("it cannot be optional, since serfd would run unprotected without it")
        value = self.variables(name)
        # Compose passes an unset variable on as empty, and an empty key would mean no encryption.
        text = _between_line_breaks(value or "")
        if re.search("[\ud800-\udfff]", text):
            advice = _IF_KEY if "encrypt_key" in keys else ""
            raise ConfigError(f"the variable {name} is not UTF-8 text{advice}")
        if text or is_optional:
            return OutsideText(text)
        if value is None and not re.fullmatch(_USUAL_VARIABLE, name):
            raise ConfigError(f"the variable named there is unset{_IF_VALUE}")
        state = "unset" if value is None else "empty"
        raise ConfigError(f"the variable {name} is {state}; serfd gets variables only at its start")

    def _content(self, origin: object, keys: tuple[str, ...]) -> OutsideText:
        if not isinstance(origin, str):
            raise ConfigError(f'expected the path of a file, such as "/run/secrets/key"{_IF_VALUE}')
        if _takes_path(keys):
            # Errors would show the content, perhaps a key, as the name of a missing file.
            raise ConfigError("this setting takes the path itself; move it out of [from_file]")
        path = os.path.join(os.path.dirname(self.file), origin)
        try:
            text = OutsideText(read_value(self.stand_in(path)))
        except (OSError, ValueError) as error:
            why = _why_unusable(origin, path, error)
            if "encrypt_key" in keys:  # the file may have the key's raw bytes
                why = re.sub("(not UTF-8 text|it is binary).*", rf"\1{_IF_KEY}", why)
            # A secret may be mounted or written later, so another start may succeed.
            raise UnavailableError(why) from None
        text.path = path
        return text


def _takes_path(keys: tuple[str, ...]) -> bool:
    is_in_tls_table = len(keys) > 1 and keys[-2] in _TLS_TABLES
    return keys[-1].endswith("_file") or (is_in_tls_table and keys[-1] in _TLS_FILES)


def read_value(path: str) -> str:
    """Return the value in a file. Raises OSError and ValueError, which show nothing of it."""
    # Opening a pipe would stall a reload forever.
    if os.path.exists(path) and not os.path.isfile(path):
        raise ValueError("it is not a regular file")
    text = _between_line_breaks(user_files.read_text(path))
    if not text:
        raise ValueError("it is empty")
    if "\0" in text:
        raise ValueError("it is binary")
    return text


def _why_unusable(origin: str, path: str, error: Exception) -> str:
    why = user_files.why_unreadable(error)
    if os.path.lexists(path) or re.fullmatch(_USUAL_PATH, origin):
        return f"cannot use {path}: {why}"
    advice = _IF_VALUE
    if re.match(r"\$\{?CREDENTIALS_DIRECTORY|%d/", origin):
        folder = os.environ.get("CREDENTIALS_DIRECTORY", _CREDENTIALS)
        advice = f". serfd expands nothing in a path; write {folder}/NAME"
    return f"cannot use the file named there: {why}{advice}"


def _between_line_breaks(text: str) -> str:
    """Return a value without the line breaks that editors add at its ends; "" if it is blank."""
    value = user_files.trimmed(text).lstrip("\r\n")
    return "" if value.isspace() else value
