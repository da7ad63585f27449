"""What `serfctl` prints: the agent's answers as text for people, or as JSON (spec/cli 2)."""

from __future__ import annotations

from _socket import AF_INET6, inet_ntoa, inet_ntop
from time import gmtime, localtime, strftime
lazy from collections.abc import Iterable, Mapping, Sequence
lazy from json import dumps
lazy from json.encoder import encode_basestring
lazy from typing import Any

from serfd.base.address import unmap_ipv4
from serfd.base.text import escape_line, escape_lines


def address_text(member: Mapping[str, Any]) -> str:
    """The gossip address in a member map of spec/rpc 5: `10.0.0.7:7946`, `[fd00::7]:7946`."""
    addr = member.get("Addr") or b""
    if isinstance(addr, str):
        addr = addr.encode("utf-8", "surrogateescape")
    port = member.get("Port") or 0
    # Agents bound to 0.0.0.0 announce their IPv4 address in its IPv6-mapped form.
    addr = unmap_ipv4(addr)
    if len(addr) == 4:
        return f"{inet_ntoa(addr)}:{port}"
    if len(addr) == 16:
        return f"[{inet_ntop(AF_INET6, addr)}]:{port}"
    return f"?{addr.hex()}:{port}"


def members_text(members: Sequence[Mapping[str, Any]]) -> str:
    """Format one line per member, sorted by name (spec/cli 2); without members, an empty line."""
    return aligned(member_rows(members))


def detailed_text(members: Sequence[Mapping[str, Any]]) -> str:
    """Format as `members_text`, with two more columns for protocol versions."""
    return aligned(member_rows(members, detailed=True))


def member_rows(
    members: Sequence[Mapping[str, Any]], *, detailed: bool = False
) -> list[tuple[str, ...]]:
    """Return name, address, status and tags of each member, sorted by name."""
    rows: list[tuple[str, ...]] = []
    for member in sorted(members, key=member_name):
        tags = sorted((member.get("Tags") or {}).items())
        row: tuple[str, ...] = (
            escape_line(member_name(member)),
            address_text(member),
            escape_line(member.get("Status") or ""),
            escape_line(",".join([f"{key}={value}" for key, value in tags])),
        )
        if detailed:
            least = member.get("DelegateMin") or 0
            most = member.get("DelegateMax") or 0
            row += (
                f"Protocol Version: {member.get('DelegateCur') or 0}",
                f"Available Protocol Range: [{least}, {most}]",
            )
        rows.append(row)
    return rows


def member_name(member: Mapping[str, Any]) -> str:
    return member.get("Name") or ""


def agent_name(stats: Mapping[str, Mapping[str, str]]) -> str:
    return stats["agent"]["name"]


def columns(rows: Sequence[tuple[str, ...]]) -> str:
    """Format rows as `aligned` does, with each cell escaped."""
    return aligned([tuple(map(escape_line, row)) for row in rows])


def aligned(rows: Sequence[tuple[str, ...]]) -> str:
    """Format rows of equal length as lines, all columns but the last padded to the widest cell."""
    if not rows:
        return "\n"
    widths = [max(map(len, column)) for column in list(zip(*rows, strict=True))[:-1]]
    line = "".join(f"%-{width}s  " for width in widths) + "%s"
    return "\n".join([line % row for row in rows]).rstrip() + "\n"


def lines_text(lines: Iterable[str]) -> str:
    """Format lines, each escaped and with a newline at its end."""
    return "".join(f"{escape_line(line)}\n" for line in lines)


def local_time_text(seconds: float) -> str:
    """Format seconds since 1970 for people, with the local time zone."""
    return strftime("%Y-%m-%d %H:%M:%S %Z", localtime(seconds))


def utc_time_text(seconds: float) -> str:
    """Format seconds since 1970 for JSON: `2026-11-30T18:00:00.250Z`."""
    return strftime("%Y-%m-%dT%H:%M:%S", gmtime(seconds)) + f".{int(seconds % 1 * 1000):03}Z"


def members_json(members: Sequence[Mapping[str, Any]]) -> str:
    """Format all members as JSON, sorted by name (spec/cli 2)."""
    return json_text({"members": _members(members) or None})


def _members(members: Sequence[Mapping[str, Any]]) -> list[dict[str, Any]]:
    return [
        {
            "name": member_name(member),
            "addr": address_text(member),
            "port": member.get("Port") or 0,
            "tags": dict(sorted((member.get("Tags") or {}).items())),
            "status": member.get("Status") or "",
            "protocol": {
                "max": member.get("DelegateMax") or 0,
                "min": member.get("DelegateMin") or 0,
                "version": member.get("DelegateCur") or 0,
            },
        }
        for member in sorted(members, key=member_name)
    ]


def change_text(when: str, record: Mapping[str, Any]) -> str:
    """Format a line for each member in a stream's record: time, change, name and address."""
    what = str(record.get("Event") or "").removeprefix("member-")
    return "".join(
        [
            f"{when}  {escape_line(what):<7}  {escape_line(member_name(member))}  "
            f"{address_text(member)}\n"
            for member in record.get("Members") or ()
        ]
    )


def change_json(when: str, record: Mapping[str, Any]) -> str:
    """Format the changes of `change_text` as one JSON object per line."""
    what = str(record.get("Event") or "").removeprefix("member-")
    return "".join(
        [
            _json_line(
                {
                    "time": when,
                    "event": what,
                    "name": member_name(member),
                    "addr": address_text(member),
                }
            )
            for member in record.get("Members") or ()
        ]
    )


def answer_text(answer: Mapping[str, Any]) -> str:
    """Format an ack or a response as `query` prints it; a final newline is not doubled."""
    sender = escape_line(str(answer["From"]))
    if answer.get("Type") == "ack":
        return f"Ack from '{sender}'\n"
    return f"Response from '{sender}': {escape_lines(payload_text(answer).removesuffix(chr(10)))}\n"


def payload_text(answer: Mapping[str, Any]) -> str:
    """Return a response's payload as a string."""
    payload = answer.get("Payload") or ""
    return payload if isinstance(payload, str) else payload.decode("utf-8", "surrogateescape")


def keys_text(answer: Mapping[str, Any]) -> str:
    """Format all keys, with how many of the members have each."""
    nodes = answer.get("NumNodes")
    keys = sorted((answer.get("Keys") or {}).items())
    return columns([(key, f"[{count}/{nodes}]") for key, count in keys])


def failures_text(messages: Mapping[str, str]) -> str:
    """Format the messages of members to a key command, one line each."""
    rows = [("failed:", node, text) for node, text in sorted(messages.items())]
    return columns(rows) if rows else ""


def event_text(record: Mapping[str, Any]) -> str:
    """Format an event as `monitor` prints it (spec/cli 2), except that payloads are quoted."""
    found = ["Event Info:"]
    for key in _fields(record):
        value = record[key]
        if key == "Members" and isinstance(value, list):
            found.append("\tMembers:")
            found += ["\t\t" + line for line in members_text(value).rstrip().split("\n")]
        else:
            found.append(f"\t{escape_line(key)}: {_go_syntax(value)}")
    return "\n".join(found) + "\n"


def event_json(record: Mapping[str, Any]) -> str:
    """Format an event as a line of JSON: lower-case names, members as in `members_json`."""
    found: dict[str, Any] = {}
    for key in _fields(record):
        value = record[key]
        if key == "Members":
            value = _members(value or ())
        elif key == "Payload":
            value = payload_text(record)
        found[key.lower()] = value
    return _json_line(found)


def _fields(record: Mapping[str, Any]) -> list[str]:
    return sorted(record, key=lambda key: (key != "Event", key))


def log_text(record: Mapping[str, Any]) -> str:
    """Format a log message as `monitor` prints it; further lines of a message are indented."""
    return escape_lines(str(record.get("Log", ""))).replace("\n", "\n    ") + "\n"


def log_json(record: Mapping[str, Any]) -> str:
    """Format a log message as a line of JSON."""
    return _json_line({"log": str(record.get("Log", ""))})


def json_text(value: object) -> str:
    """Format indented JSON as Go does; characters that could control a terminal are escaped."""

    # json.dumps(indent=2) returns the same but takes three times as long: with 5,000 members, that
    # would be half of the command's time.
    def written(value: object, margin: str) -> str:
        if isinstance(value, str):
            return encode_basestring(value)
        inner = margin + "  "
        if isinstance(value, dict) and value:
            items = [f"{inner}{written(k, '')}: {written(v, inner)}" for k, v in value.items()]
            return "{" + ",".join(items) + margin + "}"
        if isinstance(value, list) and value:
            return "[" + ",".join([inner + written(item, inner) for item in value]) + margin + "]"
        return str(value) if type(value) is int else dumps(value)

    return written(value, "\n").translate(_JsonEscapes()) + "\n"


def _json_line(value: object) -> str:
    """Format JSON as `json_text`, but on one line."""
    return dumps(value, ensure_ascii=False).translate(_JsonEscapes()) + "\n"


class _JsonEscapes(dict[int, str]):
    """For `str.translate`: escapes for what Go escapes (`<`, `>`, `&`) and what is not printable.

    Bytes that were not UTF-8 are lone surrogates here; as in Go, they become U+FFFD.
    """

    def __missing__(self, code: int) -> str:
        char = chr(code)
        if "\ud800" <= char <= "\udfff":
            char = "\\ufffd"
        elif char in "<>&" or (code <= 0xFFFF and char != "\n" and not char.isprintable()):
            char = f"\\u{code:04x}"
        self[code] = char
        return char


def _go_syntax(value: object) -> str:
    if value is None:
        return "<nil>"
    if isinstance(value, bool):
        return str(value).lower()
    if isinstance(value, bytes):
        # Go would write []byte{0x76, 0x31} for v1, which is unreadable.
        value = value.decode("utf-8", "surrogateescape")
    if isinstance(value, str):
        quoted = value.replace("\\", "\\\\").replace('"', '\\"')
        return f'"{escape_line(quoted)}"'
    return escape_line(str(value))
