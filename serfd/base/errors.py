"""Exceptions, grouped by who is at fault, and the daemon's exit statuses."""

import errno
import os

EXIT_DONE = 0
"""The daemon left the cluster, or its service manager stopped it."""
EXIT_NOT_LEFT = 1
"""A signal stopped the daemon before it left the cluster."""
EXIT_DROP_INS = 1
"""`--check` has found files in `drop_in_dir` that cannot be loaded. The daemon would start."""
EXIT_CANNOT = 2
"""The daemon could not start or continue, for a reason that may be temporary."""
EXIT_CONFIG = 78
"""The command line or the configuration is invalid, so a restart does not help: EX_CONFIG of
sysexits(3)."""

_MESSAGE_MAX = 1000
_PASSING = frozenset({
    errno.EAGAIN, errno.EBUSY, errno.EDEADLK, errno.EINTR, errno.ENOLCK, errno.ETXTBSY,  # in use
    errno.EDQUOT, errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM, errno.ENOSPC,  # used up
    errno.EIO, errno.ENODEV, errno.ENOMEDIUM, errno.EREMOTEIO, errno.EROFS, errno.ESTALE,  # disks
    errno.EADDRINUSE, errno.EADDRNOTAVAIL, errno.ECONNABORTED, errno.ECONNREFUSED,  # networks
    errno.ECONNRESET, errno.EHOSTDOWN, errno.EHOSTUNREACH, errno.ENETDOWN, errno.ENETUNREACH,
    errno.ENOTCONN, errno.ETIMEDOUT,
})  # fmt: skip
"""Errors of the system that can end without any change of the configuration."""


class SerfdError(Exception):
    """The base class of all errors that serfd raises deliberately. Messages are for people."""


class WireError(SerfdError):
    """A peer sent invalid data.

    `wire` raises it; the receiver of the packet or stream catches it, counts and logs it, and drops
    the input.
    """


class CommandError(SerfdError):
    """A command cannot be carried out. RPC clients get the message as the reply's error."""


class NodeStopped(CommandError):
    """The node has stopped before a command could finish."""


class JoinFailed(CommandError):
    """None of the addresses to join answered. The message lists each one with the reason."""


class ArgumentError(ValueError, TypeError):
    """An argument of a public method has a wrong type. The message names both."""


class AnswerTooLong(CommandError):
    """The answer to a query exceeds `query_response_size_limit`, so it was not sent."""


class NotStored(CommandError):
    """A command was carried out, but its change is not on disk yet. serfd keeps trying."""


class LastInstance(CommandError):
    """A drain would leave a service too few healthy instances, so it has not begun."""


class DrainIncomplete(CommandError):
    """A drain or a return has not finished. The message says what is missing, and what holds."""


class ConfigError(SerfdError):
    """A setting is invalid. The message names the file, the key and what was expected."""

    @property
    def may_pass(self) -> bool:
        """Whether the setting may be valid after all, so that another attempt can succeed.

        The errors that led to this one decide: "cannot read keys.json" is the operator's mistake if
        the file does not exist, but not if a network disk has timed out. So code that reads a file
        need not tell the two apart. It only raises this error `from` the cause, or `from None`.
        """
        error: BaseException | None = self
        seen: set[int] = set()
        while error is not None and id(error) not in seen:
            if _is_passing(error):
                return True
            seen.add(id(error))
            error = error.__cause__ or (error.__context__ if error.__suppress_context__ else None)
        return False

    def __str__(self) -> str:
        """Return the message; if it quotes a huge value, without the middle."""
        text = super().__str__()
        half = _MESSAGE_MAX // 2
        return text if len(text) <= _MESSAGE_MAX else f"{text[:half]}…{text[1 - half :]}"


class InvalidTable(ConfigError):
    """A plugin's table is invalid.

    The arguments are the message and the `key`. The key is no attribute, because only `args`
    survive when the error is passed from a plugin's own process to the daemon.
    """

    @property
    def key(self) -> str:
        """The place within the table, such as `files[0].path`; empty for the whole table."""
        return str(self.args[1]) if len(self.args) > 1 else ""

    def __str__(self) -> str:
        """Return only the message."""
        return str(ConfigError(self.args[0]))


class DropInsRefused(SerfdError):
    """The verdict of `--check` if only some plugin files in `drop_in_dir` are faulty."""

    HEADING = "The configuration is good, but these drop-ins cannot be loaded: "
    """The beginning of the message; their names follow, separated by commas."""


class UnavailableError(ConfigError):
    """Something that the settings name is not available now, but may be later.

    For example an address, a host name, a network interface or a disk.
    """


def _is_passing(error: BaseException) -> bool:
    """Whether an error may end by itself, without a change of the configuration."""
    if isinstance(error, FileNotFoundError):
        # A link may lead to a secret or a disk that is mounted later.
        return isinstance(error.filename, str | os.PathLike) and os.path.islink(error.filename)
    # Subclasses of libraries, such as SSLError, have numbers of their own in `errno`.
    if isinstance(error, OSError) and type(error).__module__ == "builtins":
        return error.errno in _PASSING or isinstance(error, TimeoutError)
    return isinstance(error, UnavailableError | MemoryError)
