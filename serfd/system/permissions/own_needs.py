"""Declares, for `serfctl permissions`, what the daemon needs by itself, without plugins."""

from serfd.config.settings import Config
from serfd.system.permissions.needs import Needs


def declare_own_needs(config: Config, needs: Needs) -> None:
    """Declare what the main settings and the services need. Raises ValueError."""
    needs.listen(config.bind, "gossips at `bind`")
    needs.listen(config.rpc_addr, "listens at `rpc_addr`", group=config.rpc_socket_group)
    if config.state_dir:
        needs.directory(config.state_dir, "keeps its files in `state_dir`")
    if config.snapshot_file:
        needs.file(config.snapshot_file, "writes `snapshot_path`")
    if config.tags_file:
        needs.file(config.tags_file, "writes `tags_file`")
    if config.keyring_file and not config.keys_from_file_only:
        needs.file(config.keyring_file, "writes `keyring_file`")
    for seed in config.seeds:
        if seed.startswith("exec="):
            needs.run(seed.removeprefix("exec="), "asks a command for seeds")
    for name, service in config.services.items():
        for _, check in service.checks_with_ids(name):
            needs.run(check.command, f"checks the service {name!r}")
