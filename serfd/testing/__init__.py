"""Test a plugin in a whole simulated cluster, in milliseconds (docs/guides/testing-plugins.md).

The names are imported at their first use: wherever serfd is installed, pytest imports this package
at every start for the sake of `serfd.testing.pytest_plugin`.

Words:

    bare   a node that runs only the gossip protocol, until a plugin or a service needs a whole
           daemon there. `n1` is never bare.
    table  a plugin's section of the configuration
"""

from importlib import import_module
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from serfd.testing.cluster import SerfCluster
    from serfd.testing.log import HookFailed

__all__ = ["SerfCluster", "HookFailed"]

_HOMES = {"SerfCluster": "serfd.testing.cluster", "HookFailed": "serfd.testing.log"}


def __getattr__(name: str) -> object:
    if name not in _HOMES:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(import_module(_HOMES[name]), name)
