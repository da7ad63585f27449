"""Lists what the daemon reads at its start; `serfctl permissions` checks that serfd's user may."""

from pathlib import Path

from serfd.base.user_files import is_litter
from serfd.config.outside import outside_texts
from serfd.config.settings import Config
from serfd.plugin_host.loading.drop_ins import DropIns


def files_to_read(config: Config, config_dir: str) -> list[str]:
    """Return the files and directories of settings, secrets and drop-ins; some may not exist."""
    settings = [*Path(config_dir).glob("*.toml"), *Path(config_dir).glob("*.json")]
    paths = [config_dir]
    paths += sorted(str(path) for path in settings if path.is_file() and not is_litter(path.name))
    tls = config.rpc_tls
    paths += [tls.certificate, tls.private_key, tls.client_authority]
    # systemd opens a credential to the service itself.
    secrets = (text.path for text in outside_texts(config.from_file))
    paths += [path for path in secrets if not path.startswith("/run/credentials/")]
    paths += [*config.plugin_dirs, config.drop_in_dir]
    for name in DropIns(config).files:
        plugin = Path(config.drop_in_dir, name)
        paths += [f"{plugin}.py", str(plugin), str(plugin / "__init__.py")]
    return list(dict.fromkeys(filter(None, paths)))
