"""Each refusal that a real agent has sent, and its type."""

from typing import Any

import msgpack
import pytest

from serfd.client import refusals
from serfd.client.errors import Refused
from serfd.client.refusals import refusal
from tests.fake_agent import GOLDEN, frames


def recorded_refusals() -> set[tuple[str, str]]:
    """Return the command and the error of each refusal in the recorded conversations."""
    found = set()
    for path in sorted(GOLDEN.glob("*.json")):
        if path.stem in ("py-garbage", "py-header-array", "py-body-array"):
            continue  # requests that no client sends
        asked = {
            header["Seq"]: header["Command"]
            for header in unpacked(frames(path.stem, "client"))
            if "Command" in header and "Seq" in header
        }
        for header in unpacked(frames(path.stem, "server")):
            if header.get("Seq") in asked and header.get("Error"):
                found.add((asked[header["Seq"]], header["Error"]))
    return found


def unpacked(data: bytes) -> list[dict[str, Any]]:
    unpacker = msgpack.Unpacker(raw=False, strict_map_key=False, unicode_errors="surrogateescape")
    unpacker.feed(data)
    return [value for value in unpacker if isinstance(value, dict)]


IMPOSSIBLE = ("Handshake required", "Stream with given sequence exists")
"""Errors that this client cannot cause."""


def test_every_refusal_in_the_recorded_conversations_has_a_type_and_says_what_to_do() -> None:
    found = {
        (command, text)
        for command, text in recorded_refusals()
        if command not in ("handshake", "auth") and text not in IMPOSSIBLE
    }
    assert len(found) > 15
    untyped = set()
    for command, text in found:
        body = {"Messages": {"n1": "no"}} if command.endswith(("-key", "-keys")) else {"Num": 0}
        error = refusal(command, text, body)
        if type(error) is Refused or not error.advice:
            untyped.add((command, text))
    assert untyped == set()


@pytest.mark.parametrize(
    ("command", "text", "kind"),
    [
        ("stream", "Invalid event filter", refusals.InvalidFilter),
        ("monitor", "Unknown log level: BOGUS", refusals.UnknownLogLevel),
        ("members", "Authentication required", refusals.AuthenticationRequired),
        ("list-keys", "Authentication required", refusals.AuthenticationRequired),
        (
            "respond",
            "failed to respond to key query: response is past the deadline",
            refusals.QueryClosed,
        ),
        ("event", "the disk is full", Refused),
    ],
)
def test_the_type_depends_on_the_agents_text(command: str, text: str, kind: type) -> None:
    error = refusal(command, text, {})
    assert type(error) is kind
    assert error.reason == text
