"""Reads certificates, and imports TLS only if there are any: that takes a lot of memory."""

import logging
from contextlib import suppress
from importlib import import_module

from serfd.base.errors import ConfigError
from serfd.base.installation import install_command
from serfd.config.settings import TlsFiles
lazy from serfd.system.net.server_tls import ServerTls

_log = logging.getLogger("serfd.agent")


def import_tls() -> None:
    """Import TLS, if it is installed, so that `load_tls` need not: it takes 0.3 s."""
    with suppress(ImportError):
        import_module("serfd.system.net.server_tls")


def check_tls(files: TlsFiles, *, prefix: str) -> "ServerTls | None":
    """Do as `load_tls` does, and warn of certificates that have expired or are not yet valid.

    Those are no error: a member must still start, and a reload must still remove an authority.
    """
    tls = load_tls(files, prefix=prefix)
    for warning in tls.warnings if tls else ():
        _log.warning("%s", warning)
    return tls


def load_tls(files: TlsFiles, *, prefix: str) -> "ServerTls | None":
    """Return the TLS state of a port; None if there is no certificate.

    Raises ConfigError: `prefix`, the setting, and the reason.
    """
    if not files.certificate:
        return None
    try:
        from serfd.system.net.server_tls import ServerTls
    except ImportError as error:
        install = install_command("pyopenssl", "service-identity")
        raise ConfigError(
            f"{prefix}certificate needs more Python packages ({error}): {install}"
        ) from None
    return ServerTls(files, prefix=prefix)
