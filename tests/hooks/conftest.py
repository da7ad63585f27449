"""Fixtures for tests that load plugins."""

from tests.plugin_host.conftest import agent, clock, forget_plugins, host, install, plugins

__all__ = ["agent", "clock", "forget_plugins", "host", "install", "plugins"]
