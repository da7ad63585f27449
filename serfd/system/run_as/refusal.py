"""Why nothing is run as another user."""

from serfd.base.errors import ConfigError


class Refusal(ConfigError):
    """The launcher logs the message, so it has no value, payload or command line."""

    named_path = ""
    """The path in a command that is at fault. Only the reply to a check has it."""


def check_protection(*, has_key: bool, verifies_incoming: bool) -> None:
    """Raise Refusal if strangers could send the events that start another user's programs."""
    if not has_key:
        raise Refusal(
            "without a key, any stranger could send the events; "
            "set encrypt_key or keyring_file in the configuration, and restart serfd"
        )
    if not verifies_incoming:
        raise Refusal(
            "with encrypt_verify_incoming = false, any stranger could send the events; "
            "remove that setting, and restart serfd"
        )
