"""Takes one request from the launcher's connection, and checks each field's type.

Everything here comes from the daemon's user. No error quotes a value, since the launcher logs them.
"""

import _socket as socket
import fcntl
import json
import os
import re
import resource
import stat
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import Any, NamedTuple

from serfd.system.handlers.handler import EVENTS, SERVICE_CHANGED, SERVICE_UPDATED
from serfd.system.handlers.script_event import ChangeLine, MemberLine, ScriptEvent
from serfd.system.handlers.written import FILE_STEPS
from serfd.system.run_as import escaping
from serfd.system.run_as.refusal import Refusal
from serfd.system.run_as.requests import VERSION
from serfd.system.run_as.stand_in import SIZE_BYTES
lazy from serfd.config.value_checks import is_service_address

SIZE_MAX = 8 << 20
"""Bytes of a request; enough for an event that lists 10,000 members with 500 bytes of tags each."""
TIME_MAX = 10.0
"""Seconds in which all of a request must have arrived."""
MEMORY_MAX = 96 << 20
"""Bytes of data that the launcher may have while it parses a request and builds its event."""
VARIABLES_MAX = 64 << 10
"""Bytes of the fields that become a script's variables."""

# The most characters that gossip carries in one text. The launcher does not import the protocol.
_MEMBER_NAME_MAX = 255
_MEMBER_TAG_MAX = 512
_INSTANCE_TEXT_MAX = 64 << 10

_VALUE_MAX = 128 << 10
"""Characters of a job's value. Linux passes no longer argument."""
_PIPES = 2
_FILES_MAX = 253
"""The most descriptors that Linux passes in one message."""
_PORT_MAX = 65535
_ONLY_PIPES = "a request must bring the writing ends of two anonymous pipes, and no other file"
_INT_SIZE = 4
_HEALTHS = (None, "passing", "warning", "critical", "maint")

type _Test = Callable[[Any], bool]


class Request(NamedTuple):
    """A request whose fields have their types."""

    kind: str
    table: str
    fields: Mapping[str, Any]
    """All fields, as `_FIELDS` lists them for this kind."""
    event: ScriptEvent | None = None
    """That of a request for a script, with its texts escaped."""
    stdin: bytes = b""
    """The event's input."""


def receive_request(link: socket.socket) -> tuple[bytes, list[int]]:
    """Return a request's bytes and its pipes. Raises Refusal and OSError."""
    deadline = time.monotonic() + TIME_MAX
    try:
        link.setsockopt(socket.SOL_SOCKET, socket.SO_OOBINLINE, 1)  # so that no byte is skipped
        head, outputs = _receive_piece(link, SIZE_BYTES, deadline)
        if len(outputs) != _PIPES or not all(map(_is_output_pipe, outputs)):
            raise Refusal(_ONLY_PIPES)
        size = int.from_bytes(head + _receive(link, SIZE_BYTES - len(head), deadline))
        if size > SIZE_MAX:
            raise Refusal(f"the request has {size} bytes, expected at most {SIZE_MAX}")
        content = _receive(link, size, deadline)
    except TimeoutError:
        raise Refusal(f"the request has not arrived within {TIME_MAX:g} s") from None
    return content, outputs


def parsed_request(content: bytes) -> Request:
    """Raises Refusal."""
    # In memory, nested lists take fifty times the size of their JSON, and escaped texts twelve.
    soft, hard = resource.getrlimit(resource.RLIMIT_DATA)
    limit = MEMORY_MAX if soft == resource.RLIM_INFINITY else min(soft, MEMORY_MAX)
    too_large = Refusal(f"the request needs more than {MEMORY_MAX >> 20} MiB of memory")
    resource.setrlimit(resource.RLIMIT_DATA, (limit, hard))
    try:
        return _request(_parsed(content))
    except MemoryError:
        raise too_large from None
    finally:
        resource.setrlimit(resource.RLIMIT_DATA, (soft, hard))


def _request(fields: Mapping[str, Any]) -> Request:
    if fields["kind"] != "script":
        return Request(fields["kind"], fields["table"], fields)
    event = ScriptEvent(
        kind=fields["event"],
        name=fields["name"],
        ltime=fields["ltime"],
        payload=bytes.fromhex(fields["payload"]),
        members=[escaping.member_line(MemberLine(*each)) for each in fields["members"]],
        changes=[escaping.change_line(ChangeLine(*each)) for each in fields["changes"]],
    )
    return Request(fields["kind"], fields["table"], fields, event, event.input)


def _receive_piece(link: socket.socket, size: int, deadline: float) -> tuple[bytes, list[int]]:
    """Return at most `size` bytes, and all descriptors that come with them.

    The kernel would close those that find no room, and closing a socket can block for hours. So the
    unwanted ones stay open until the process exits.
    """
    left = deadline - time.monotonic()
    if left <= 0:
        raise TimeoutError
    link.settimeout(left)
    room = socket.CMSG_SPACE(_FILES_MAX * _INT_SIZE)
    piece, attached, _, _ = link.recvmsg(size, room, socket.MSG_CMSG_CLOEXEC)
    files = [
        file
        for level, kind, numbers in attached
        if (level, kind) == (socket.SOL_SOCKET, socket.SCM_RIGHTS)
        for file in memoryview(numbers).cast("i")
    ]
    return piece, files


def _is_output_pipe(file: int) -> bool:
    """The relay writes to it as root, whom a socket's peer or a file's driver may trust."""
    is_nameless = os.readlink(f"/proc/self/fd/{file}").startswith("pipe:[")
    is_pipe = is_nameless and stat.S_ISFIFO(os.fstat(file).st_mode)
    return is_pipe and fcntl.fcntl(file, fcntl.F_GETFL) & os.O_ACCMODE == os.O_WRONLY


def _receive(link: socket.socket, size: int, deadline: float) -> bytes:
    """Return exactly `size` bytes. What follows them asks for a signal."""
    content = bytearray()
    while len(content) < size:
        piece, files = _receive_piece(link, size - len(content), deadline)
        if files:
            raise Refusal(_ONLY_PIPES)
        if not piece:
            raise Refusal("the request is incomplete")
        content += piece
    return bytes(content)


def _parsed(content: bytes) -> dict[str, Any]:
    try:
        fields = json.loads(content.decode("ascii"))
    except ValueError, RecursionError:
        fields = None
    if not isinstance(fields, dict):
        raise Refusal("the request is no object of JSON")
    if not _is_number(fields.get("version")) or fields.pop("version") != VERSION:
        raise Refusal("the request is of another version; after an upgrade, restart serfd")
    if not _is_in(list(_FIELDS))(fields.get("kind")):
        raise Refusal("the request is of an unknown kind")
    tests = {"kind": _is_text, "table": _is_text, **_FIELDS[fields["kind"]]}
    if fields.keys() != tests.keys():
        raise Refusal(f"the request must have exactly the fields {', '.join(tests)}")
    for name, is_valid in tests.items():
        if not is_valid(fields[name]):
            raise Refusal(f"the request's field {name} is invalid")
    if fields["kind"] == "script":
        _check_parts(fields)
    return fields


def _check_parts(fields: Mapping[str, Any]) -> None:
    """Refuse a part that the event's kind lacks, such as a payload in place of members' lines."""
    event = fields["event"]
    if event in ("user", "query"):
        own = {"name", "ltime", "payload"}
    elif event in (SERVICE_CHANGED, SERVICE_UPDATED):
        own = {"changes"}
    else:
        own = {"members"}
    for name in "name", "ltime", "payload", "changes", "members":
        if fields[name] and name not in own:
            raise Refusal(f"the event {event} has no {name}")
    if len(json.dumps([fields["name"], fields["node"], fields["tags"]])) > VARIABLES_MAX:
        raise Refusal(f"the event's variables have more than {VARIABLES_MAX} bytes")


def _is_text(value: object) -> bool:
    """Whether it is a string that stands for bytes, which half of a surrogate pair does not."""
    return isinstance(value, str) and not re.search("[\ud800-\udc7f\udd00-\udfff]", value)


def _is_number(value: object) -> bool:
    return type(value) is int and 0 <= value < 1 << 64


def _is_hex(value: object) -> bool:
    return isinstance(value, str) and len(value) % 2 == 0 and not value.strip("0123456789abcdef")


def _is_text_table(value: object, is_text: _Test = _is_text) -> bool:
    return isinstance(value, dict) and all(map(is_text, (*value, *value.values())))


def _is_text_up_to(length: int) -> _Test:
    return lambda value: _is_text(value) and len(value) <= length


def _is_members_tags(value: object) -> bool:
    return _is_text_table(value, _is_text_up_to(_MEMBER_TAG_MAX))


def _is_values(value: object) -> bool:
    return _is_text_table(value, _is_text_up_to(_VALUE_MAX))


def _is_ip(value: object) -> bool:
    if isinstance(value, str):
        with suppress(OSError, ValueError):
            return bool(
                socket.inet_pton(socket.AF_INET6 if ":" in value else socket.AF_INET, value)
            )
    return False


def _is_host_and_port(value: object) -> bool:
    if not isinstance(value, str):
        return False
    found = re.fullmatch(r"(?:\[(.*:.*)\]|([^:]+)):([0-9]{1,5})", value)
    if found is None or int(found[3]) > _PORT_MAX:
        return False
    return _is_ip(found[1]) if found[1] else _is_ip(found[2]) or is_service_address(found[2])


def _is_in(choices: Sequence[str | None]) -> _Test:
    return lambda value: value in choices


def _is_list(is_entry: _Test) -> _Test:
    return lambda value: isinstance(value, list) and all(map(is_entry, value))


def _is_row(*columns: _Test) -> _Test:
    def is_row(value: object) -> bool:
        if not isinstance(value, list) or len(value) != len(columns):
            return False
        return all(is_valid(cell) for is_valid, cell in zip(columns, value, strict=True))

    return is_row


_IS_MEMBER = _is_row(_is_text_up_to(_MEMBER_NAME_MAX), _is_ip, _is_members_tags)
_IS_INSTANCE_TEXT = _is_text_up_to(_INSTANCE_TEXT_MAX)
_IS_CHANGE = _is_row(
    _IS_INSTANCE_TEXT, _IS_INSTANCE_TEXT, _is_text_up_to(_MEMBER_NAME_MAX), _is_host_and_port,
    _is_in(_HEALTHS), _is_in(_HEALTHS), _is_number, _is_number, _is_list(_IS_INSTANCE_TEXT),
)  # fmt: skip
_FIELDS: Mapping[str, Mapping[str, _Test]] = {
    "script": {
        "command": _is_hex,
        "filters": _is_list(_is_text),
        "event": _is_in(EVENTS),
        "name": _is_text,
        "ltime": _is_number,
        "payload": _is_hex,
        "members": _is_list(_IS_MEMBER),
        "changes": _is_list(_IS_CHANGE),
        "node": _is_text,
        "tags": _is_text_table,
    },
    "job": {"command": _is_hex, "job": _is_text, "values": _is_values},
    "file": {"command": _is_hex, "step": _is_in(FILE_STEPS)},
    "check": {"commands": _is_list(_is_hex)},
}
"""By the kind of request, the test for each field besides `version`, `kind` and `table`."""
