"""Finds the originals of the unit's credentials, which exist only while the service runs."""

import os
import re

from serfd.daemon.unit_variables import ask_systemd

_CREDENTIALS = "/run/credentials/serfd.service"
_STORES = ("/etc/credstore", "/run/credstore", "/usr/lib/credstore")
"""Where systemd seeks a credential that has no absolute path."""


def original_of(path: str) -> str:
    """Return a file with the content of a missing credential; for any other file, `path`.

    Raises ConfigError.
    """
    folder, name = os.path.split(os.path.realpath(path))
    if folder != _CREDENTIALS or os.path.exists(path):
        return path
    unit = ask_systemd("systemctl", "cat", "serfd.service")  # `show` cannot print these settings
    setting = rf"(?m)^\s*LoadCredential(Encrypted)?\s*=\s*{re.escape(name)}(?::(.*?))?\s*$"
    # Without such a setting, `ImportCredential=` may take the name from the stores.
    encrypted, source = [("", name), *re.findall(setting, unit)][-1]
    for store in _STORES:
        original = os.path.join(f"{store}.encrypted" if encrypted else store, source or name)
        if os.path.exists(original):
            return _decrypted(original, name) if encrypted else original
    return path


def _decrypted(path: str, name: str) -> str:
    """Return the path of a file that exists only in this process's memory."""
    content = ask_systemd("systemd-creds", "decrypt", f"--name={name}", path)
    plain = os.memfd_create(name)
    os.write(plain, os.fsencode(content))
    return f"/proc/self/fd/{plain}"
