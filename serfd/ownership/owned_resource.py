"""Lets a plugin load the pickles that it stored with 0.9.0 or earlier, which name this module."""

from serfd.ownership.resources.settings import ResourceSettings

__all__ = ["ResourceSettings"]
