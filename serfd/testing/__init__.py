"""Test a plugin in a whole simulated cluster, in milliseconds (docs/guides/testing-plugins.md).

The names are imported at their first use: wherever serfd is installed, pytest imports this package
at every start for the sake of `serfd.testing.pytest_plugin`.

Words:

    bare   a node that runs only the gossip protocol, until a plugin or a service needs a whole
           daemon there. `n1` is never bare.
    table  a plugin's section of the configuration
"""

lazy from serfd.testing.cluster import SerfCluster
lazy from serfd.testing.log import HookFailed

__all__ = ["SerfCluster", "HookFailed"]
