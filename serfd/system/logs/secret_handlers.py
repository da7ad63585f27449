"""Hides the arguments of event handlers from clients without the right `admin`.

An event handler is a command line that the daemon runs for events, as in Serf. The log and `stats`
quote it, and its arguments may include a token.
"""

from collections.abc import Iterable, Mapping

from serfd.base.bounded import BoundedMap
from serfd.base.text import escape_line
from serfd.config.outside_secrets import without_outside_secrets
from serfd.config.redaction import FORMER_MAX, logged_command, public_command, redacted


class SecretHandlers:
    """The handlers whose command lines may hold a secret.

    Those that a reload has removed stay here, because the log's last lines still quote them.
    """

    def __init__(self) -> None:
        self._commands: BoundedMap[str, str] = BoundedMap(FORMER_MAX)
        """Each handler's command line, by the form in which the log quotes it. That form lacks
        the known secrets, but may still have a password."""

    def remember(self, commands: Iterable[str]) -> None:
        """Note those of the command lines that show a sign of a secret."""
        for command in commands:
            if public_command(command) != command:
                logged = without_outside_secrets(logged_command(command))
                self._commands.renew(_quoted(logged), command)

    def secrets_changed(self) -> None:
        """Note how the log quotes the handlers from now on."""
        self.remember([self._commands[logged] for logged in self._commands])

    def hidden_in(self, lines: Iterable[str]) -> list[str]:
        """Return lines of the log with only the program of each such handler."""
        longest_first = sorted(self._commands, key=len, reverse=True)

        def hidden(line: str) -> str:
            logged = next((handler for handler in longest_first if handler in line), None)
            if logged is None:
                return line
            program = public_command(self._commands[logged])
            # The rest of the line may be the handler's output, which can repeat an argument.
            return redacted(line.replace(logged, _quoted(program)))

        return list(map(hidden, lines))


def public_stats(stats: Mapping[str, dict[str, str]]) -> dict[str, dict[str, str]]:
    """Return the agent's `stats` with only the program of each handler that may hold a secret."""
    handlers = {
        event: public_command(command) for event, command in stats["event_handlers"].items()
    }
    return {**stats, "event_handlers": handlers}


def _quoted(command: str) -> str:
    return f"'{escape_line(command)}'"
