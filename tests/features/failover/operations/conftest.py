"""These tests run plugins, on a machine that may be busy."""

from tests.plugins.conftest import _busy_machine

__all__ = ["_busy_machine"]
