"""Signs and verifies the messages about jobs, as plugins/runner/messages.py does on the members.

A signed message is the HMAC-SHA256 of its JSON in hexadecimal, a space, and that JSON. Without a
secret, a message is the JSON alone.
"""

from __future__ import annotations

import hmac
import os
lazy from collections.abc import Iterable, Mapping

from serfd.ctl.invocation import read_secret, variable
lazy from serfd.config.options import Parsed

_LINE_ENDS = ("", "\n", "\r\n", "\n\n", "\r\n\n", "\r\n\r\n", "\r")
"""What may follow the secret in a member's configuration, as when a template has pasted a file.
serfctl drops it from its own secret, but members sign with it."""


def given_secret(given: Parsed) -> str:
    """Return the job secret from -secret-file or the environment; empty if there is none."""
    if path := given.text("secret-file"):
        return read_secret(path, "the secret of the plugin runner")
    return variable("SERFD_RUNNER_SECRET")


def secret_hint(answers: Iterable[Mapping[str, object]]) -> str:
    """Return a further line if a member has refused a message for lack of the secret."""
    if any(str(answer.get("error")).endswith("it is not signed") for answer in answers):
        return "\nPass the secret of the plugin runner with -secret-file or SERFD_RUNNER_SECRET"
    return ""


def author() -> str:
    """Return who types the command, and on which machine, for the record of a deploy."""
    user = os.environ.get("SUDO_USER") or os.environ.get("USER") or f"uid {os.getuid()}"
    return f"{user} on {os.uname().nodename}"[:64]


def sealed(body: bytes, secret: str) -> bytes:
    """Return the message that is sent for this JSON."""
    return _signature(body, secret) + b" " + body if secret else body


def opened(message: bytes, secret: str) -> bytes:
    """Return a message's JSON. With a secret, raises ValueError unless it is signed with that."""
    signature, body = (b"", message) if message.startswith(b"{") else (message[:64], message[65:])
    right = (_signature(body, secret + end) for end in _LINE_ENDS)
    if secret and not any(hmac.compare_digest(signature, expected) for expected in right):
        raise ValueError("its signature is wrong")
    return body


def _signature(body: bytes, secret: str) -> bytes:
    return hmac.new(secret.encode(), body, "sha256").hexdigest().encode()
