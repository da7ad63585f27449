"""`ScriptEvent`: the input and the variables that Serf would give a script. spec/agent 6."""

import re
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from serfd.system.handlers.handler import SERVICE_UPDATED

_ESCAPES = str.maketrans({"\t": "\\t", "\n": "\\n"})


class MemberLine(NamedTuple):
    """What a script learns of one member."""

    name: str
    ip: str
    tags: Mapping[str, str]


class ChangeLine(NamedTuple):
    """What a script learns of one change of a service instance; see `ServiceChange.as_json`."""

    service: str
    id: str
    member: str
    address: str
    before: str | None
    after: str | None
    healthy: int
    total: int
    tags: Sequence[str]
    """The instance's. Only the line for `service-updated` has them."""


class ScriptEvent(NamedTuple):
    """One event in plain values. Its kind decides which of the other fields it has."""

    kind: str
    """In Serf's words: `member-join`, `user`, `query`."""
    name: str = ""
    ltime: int = 0
    payload: bytes = b""
    members: Sequence[MemberLine] = ()
    changes: Sequence[ChangeLine] = ()

    @property
    def input(self) -> bytes:
        """The script's standard input."""
        if self.payload:
            return self.payload if self.payload.endswith(b"\n") else self.payload + b"\n"
        lines = [_member_fields(member) for member in self.members]
        lines += [_change_fields(change, self.kind) for change in self.changes]
        return "".join(map(_line, lines)).encode("utf-8", "surrogateescape")

    def variables(self, node: str, tags: Mapping[str, str]) -> dict[str, str]:
        """Return what a script's environment gains on the member `node`, which has these tags."""
        return {
            "SERF_EVENT": self.kind,
            "SERF_SELF_NAME": node,
            "SERF_SELF_ROLE": tags.get("role", ""),
            **{f"SERF_TAG_{_variable_name(tag)}": value for tag, value in tags.items()},
            **self.naming_variables,
        }

    @property
    def naming_variables(self) -> dict[str, str]:
        """Those of the `variables` that name a user event or query, and its Lamport time."""
        if self.kind == "user":
            return {"SERF_USER_EVENT": self.name, "SERF_USER_LTIME": str(self.ltime)}
        if self.kind == "query":
            return {"SERF_QUERY_NAME": self.name, "SERF_QUERY_LTIME": str(self.ltime)}
        return {}


def _member_fields(member: MemberLine) -> list[str]:
    tags = ",".join(f"{key}={value}" for key, value in member.tags.items())
    return [member.name, member.ip, member.tags.get("role", ""), tags]


def _change_fields(change: ChangeLine, kind: str) -> list[str]:
    """No field is empty, because a shell's `read` takes two tabs for one."""
    fields = ["none" if value is None else str(value) for value in change[:-1]]
    if kind == SERVICE_UPDATED:
        fields.append(",".join(change.tags) or "none")
    return fields


def _line(fields: Sequence[str]) -> str:
    return "\t".join(text.translate(_ESCAPES) for text in fields) + "\n"


def _variable_name(tag: str) -> str:
    """Convert `my-tag.x` to `MY_TAG_X`."""
    # One character at a time, as Go does: an upper case of two letters does not count.
    upper = "".join(c.upper() if len(c.upper()) == 1 else c for c in tag)
    return re.sub(r"[^A-Z0-9_]", "_", upper)
