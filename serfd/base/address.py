"""How addresses are written in settings, and their defaults.

Both programs need this module before anything else, so it imports nothing.
"""

GOSSIP_PORT = 7946
RPC_PORT = 7373
RPC_ADDR = f"127.0.0.1:{RPC_PORT}"
RPC_SOCKET_MODE = "0600"
UNIX_PREFIX = "unix:"
SOCKET_PATH_MAX = 107
"""Bytes of a unix socket's path. The kernel needs one more for the final NUL (unix(7))."""

_MAPPED = b"\0\0\0\0\0\0\0\0\0\0\xff\xff"
"""The first bytes of an IPv4 address in IPv6 form."""


def unix_path(rpc_addr: str) -> str | None:
    """Return the path of a unix `rpc_addr`; None if it is a host and port."""
    return rpc_addr.removeprefix(UNIX_PREFIX) if rpc_addr.startswith(UNIX_PREFIX) else None


def split_address(text: str, *, default_port: int, key: str) -> tuple[str, int]:
    """Split `host`, `host:port`, `[v6]`, `[v6]:port` or `v6` into host and port.

    Raises ValueError, which names the setting `key`.
    """
    host, port = split_service(text, key=key)
    if port and not _is_number(port):
        raise _not_a_port(text, port, key)
    return host, int(port) if port else default_port


def split_service(text: str, *, key: str) -> tuple[str, str]:
    """Split like `split_address`, but the port may be the name of a service, or empty."""
    host = text
    port = ""
    if text.startswith("["):
        host, closed, rest = text[1:].partition("]")
        if not closed or (rest and not rest.startswith(":")):
            raise ValueError(f"{key} {text!r} is not an address like '[::1]:7946'")
        port = rest[1:]
    elif text.count(":") == 1:
        host, _, port = text.partition(":")
    if _is_number(port) and int(port) > 65535:
        raise _not_a_port(text, port, key)
    # The resolver would accept these, and return another address than the one that was meant.
    if "%" in host:
        raise ValueError(f"{key} {text!r} has a zone, expected an address that is not link-local")
    if _is_number(host) and host != "0":
        hint = f": the host is missing, as in '127.0.0.1:{text}'" if is_port(text) else ""
        raise ValueError(f"{key} {text!r} is a number, expected HOST or HOST:PORT{hint}")
    if "\0" in host:
        raise ValueError(f"{key} {text!r} contains a NUL character")
    return host, port


def map_ipv4(addr: bytes) -> bytes:
    """Return the 16 bytes of 4 address bytes in IPv6 form, `::ffff:10.0.0.7`."""
    assert len(addr) == 4
    return _MAPPED + addr


def unmap_ipv4(addr: bytes) -> bytes:
    """Return the 4 bytes of an IPv4 address in IPv6 form; other addresses stay as they are."""
    return addr[12:] if len(addr) == 16 and addr.startswith(_MAPPED) else addr


def map_host(host: str) -> str:
    """Like `map_ipv4`, for an address as a string; IPv6 addresses stay as they are."""
    return host if ":" in host else f"::ffff:{host}"


def unmap_host(host: str) -> str:
    """Like `unmap_ipv4`, for an address as a string."""
    return host.removeprefix("::ffff:") if "." in host else host


def _is_number(port: str) -> bool:
    return port.isascii() and port.isdigit()


def _not_a_port(text: str, port: str, key: str) -> ValueError:
    return ValueError(f"{key} {text!r}: {port!r} is not a port, expected 0 to 65535")


def is_port(text: str) -> bool:
    """Whether this is a port number, 1 to 65535."""
    return len(text) <= 5 and _is_number(text) and 1 <= int(text) <= 65535


def ports_in(text: str) -> list[int]:
    """Return the ports in a tag like `80,81`, at most 16; none if the tag is anything else."""
    parts = [part.strip() for part in text.split(",")]
    is_valid = len(parts) <= 16 and all(map(is_port, parts))
    return list(dict.fromkeys(map(int, parts))) if is_valid else []
