"""Lets a plugin load the pickles that it stored with 0.9.0 or earlier, which name this module."""

from serfd.ownership.holding.commands import HolderError
from serfd.ownership.resources.settings import OwnedSettings

__all__ = ["HolderError", "OwnedSettings"]
