"""Finds the originals of the unit's credentials, which exist only while the service runs."""

import os
import re
import socket
from collections.abc import Iterator
from pathlib import Path

from serfd.daemon.unit_variables import ask_systemd

_CREDENTIALS = "/run/credentials/serfd.service"
_STORES = ("/etc/credstore", "/run/credstore", "/usr/lib/credstore")
"""Where systemd seeks a credential that has no absolute path."""
_SETTING = r"(?m)^[ \t]*(Load|Set)Credential(Encrypted)?[ \t]*=[ \t]*([^:\n]*?)(?::(.*?))?[ \t]*$"
_SPECIFIERS = {
    "%": "%", "n": "serfd.service", "N": "serfd", "p": "serfd", "P": "serfd", "j": "serfd",
    "J": "serfd", "i": "", "I": "", "C": "/var/cache", "E": "/etc", "L": "/var/log",
    "S": "/var/lib", "t": "/run", "T": "/tmp", "V": "/var/tmp", "h": "/root", "u": "root",
    "U": "0", "g": "root", "G": "0",
}  # fmt: skip
"""What `%n` and the like stand for in the system's unit serfd.service (systemd.unit(5))."""


def original_of(path: str) -> str:
    """Return a file with the content of a missing credential; for any other file, `path`.

    Raises ConfigError.
    """
    folder, name = os.path.split(os.path.realpath(path))
    if folder != _CREDENTIALS or os.path.exists(path):
        return path
    unit = ask_systemd("systemctl", "cat", "serfd.service")  # `show` cannot print these settings
    settings = re.findall(_SETTING, unit.replace("\\\n", " "))
    loaded: dict[str, tuple[str, bool]] = {}
    written: dict[str, tuple[str, bool]] = {}
    for verb, encrypted, credential, value in settings:
        by_id = loaded if verb == "Load" else written
        if credential:
            by_id[_expanded(credential)] = value, bool(encrypted)
        else:  # an empty assignment resets the list
            by_id.clear()
    # Without a setting, `ImportCredential=` may take the name from the stores.
    loaded.setdefault(name, ("", False))
    for credential, (source, is_encrypted) in loaded.items():
        for store in _STORES:
            folder = f"{store}.encrypted" if is_encrypted else store
            location = Path(folder, _expanded(source) or credential)
            for original in _files_named(name, credential, location):
                return _decrypted(original, name) if is_encrypted else original
    if name not in written:
        return path
    value, is_encrypted = written[name]
    original = _in_memory(os.fsencode(value).decode("unicode_escape").encode("latin-1"))
    return _decrypted(original, name) if is_encrypted else original


def _files_named(name: str, credential: str, location: Path) -> Iterator[str]:
    """Yield the file at or below `location` that systemd loads as `name`, if there is one."""
    if not os.path.isdir(location):
        if credential == name and os.path.exists(location):
            yield str(location)
    elif name.startswith(f"{credential}_"):
        for file in location.rglob("*"):
            if "_".join((credential, *file.relative_to(location).parts)) == name and file.is_file():
                yield str(file)


def _expanded(text: str) -> str:
    return re.sub("%(.)", _meaning, text)


def _meaning(specifier: re.Match[str]) -> str:
    letter = specifier[1]
    if letter == "H":
        return socket.gethostname()
    if letter == "l":
        return socket.gethostname().partition(".")[0]
    if letter == "m" and os.path.exists("/etc/machine-id"):
        return Path("/etc/machine-id").read_text().strip()
    return _SPECIFIERS.get(letter, specifier[0])


def _decrypted(path: str, name: str) -> str:
    content = ask_systemd("systemd-creds", "decrypt", f"--name={name}", path)
    return _in_memory(os.fsencode(content))


def _in_memory(content: bytes) -> str:
    """Return the path of a file without a name, which stays in memory and ends with the process."""
    # Builds of Python for old C libraries, such as conda's, lack `os.memfd_create`.
    file = os.open("/dev/shm", os.O_TMPFILE | os.O_RDWR, 0o600)
    os.write(file, content)
    return f"/proc/{os.getpid()}/fd/{file}"
