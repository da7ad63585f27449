"""Exceptions, grouped by who is at fault, and the daemon's exit statuses."""

EXIT_DONE = 0
"""The daemon left the cluster, or its service manager stopped it."""
EXIT_NOT_LEFT = 1
"""A signal stopped the daemon before it left the cluster."""
EXIT_CANNOT = 2
"""The daemon could not start or continue, for a reason that may be temporary."""
EXIT_CONFIG = 78
"""The command line or the configuration is invalid, so a restart does not help: EX_CONFIG of
sysexits(3)."""

_MESSAGE_MAX = 1000


class SerfdError(Exception):
    """The base class of all errors that serfd raises deliberately. Messages are for people."""


class WireError(SerfdError):
    """A peer sent invalid data.

    `wire` raises it; the receiver of the packet or stream catches it, counts and logs it, and drops
    the input.
    """


class CommandError(SerfdError):
    """A command cannot be carried out. RPC clients get the message as the reply's error."""


class JoinFailed(CommandError):
    """None of the addresses to join answered. The message lists each one with the reason."""


class NotStored(CommandError):
    """A command was carried out, but its change is not on disk yet. serfd keeps trying."""


class ConfigError(SerfdError):
    """A setting is invalid. The message names the file, the key and what was expected."""

    def __str__(self) -> str:
        """Return the message; if it quotes a huge value, without the middle."""
        text, half = super().__str__(), _MESSAGE_MAX // 2
        return text if len(text) <= _MESSAGE_MAX else f"{text[:half]}…{text[1 - half :]}"


class UnavailableError(ConfigError):
    """Something that the settings name is not available now, but may be later.

    For example an address, a host name, a network interface or a disk.
    """
