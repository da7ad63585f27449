"""Reads the TLS files that a plugin's settings name, before a reload changes anything.

An operator removes an authority while the certificate and its key do not match. If the reload went
on, the plugin's port would keep its old files, and admit that authority's clients.
"""

import os
from collections.abc import Mapping

from msgspec import Struct, structs

from serfd.base.errors import InvalidTable
from serfd.config.settings import TlsFiles
from serfd.plugin_host.loading.finding import Found
from serfd.system.net.load_tls import check_tls, import_tls

_KEYS = ("certificate", "ca_file")


def names_tls_files(table: object) -> bool:
    """Whether a plugin's table names a certificate, which may have changed with the table as is."""
    if not isinstance(table, Mapping):
        return False
    return any(key in _KEYS or names_tls_files(value) for key, value in table.items())


def check_tls_files(found: Found, settings: Struct | None) -> None:
    """Raise ConfigError if a setting of the type `TlsFiles` names a file that cannot be used.

    The settings of a bundled plugin that is a TLS client have the method `check_ca_file` instead.
    """
    check_ca_file = getattr(settings, "check_ca_file", None)
    if found.is_bundled and check_ca_file is not None:
        try:
            check_ca_file()
        except ValueError as error:
            raise InvalidTable(f"plugin {found.name!r}: {error}", "ca_file") from error
    for value in () if settings is None else structs.astuple(settings):
        if not isinstance(value, TlsFiles):
            continue
        if found.is_bundled or os.path.exists(value.certificate):
            check_tls(value, prefix=f"[plugins.{found.name}] ")
        else:  # a user's plugin may make its certificate when it starts
            import_tls()  # now, because gossip does not run yet when the daemon starts
