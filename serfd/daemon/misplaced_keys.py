"""Finds a key or a token that was appended to a file, and so has landed in its last table."""

from collections.abc import Sequence

from serfd.config.settings import ABOVE_TABLES, Config
from serfd.errors import ConfigError
from serfd.host.loading.drop_ins import Refusal
from serfd.problems import NodeProblem


def refuse_unprotected_start(config: Config, refusals: Sequence[Refusal]) -> None:
    """Raise ConfigError if a drop-in's table is refused for a protection that is otherwise off."""
    is_encrypted = config.encrypt_key or config.keyring_file
    missing = [] if is_encrypted else ["encrypt_key", "keyring_file"]
    missing += [] if config.rpc_auth else ["rpc_auth"]
    for refusal in refusals:
        for key in missing:
            if key in refusal.unknown_keys:
                raise ConfigError(
                    f"{key} is in [plugins.{refusal.name}], where it protects nothing, so serfd "
                    f"does not start. {ABOVE_TABLES}"
                )


def keyring_as_tag(config: Config) -> NodeProblem | None:
    """Return a problem if `keyring_file` is a tag. The other two settings are refused as tags."""
    if "keyring_file" not in config.tags:
        return None
    return NodeProblem(
        "key",
        "keyring_file is in [tags], where it is a tag and encrypts nothing",
        "move it above the first [table] of the file and restart serfd, or rename the tag",
        subject="keyring_file",
        may_pass=False,
    )
