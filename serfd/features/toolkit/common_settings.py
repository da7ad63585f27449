"""Separates serfd's settings from those that a plugin adds in a subclass.

A new release may add a setting whose name some plugin already uses. The name stays the plugin's.
"""

import inspect
from collections.abc import Container
from copy import copy

from msgspec import Struct
from msgspec.structs import force_setattr


def common_settings[S: Struct](settings: S, defaults: S, shared: Container[str]) -> S:
    """Return `defaults`, an instance of serfd's base class, with the settings meant for serfd.

    A subclass may redeclare the `shared` settings, to give them other defaults. Any other name that
    it declares is its own.
    """
    subclasses = set(type(settings).__mro__) - set(type(defaults).__mro__)
    own = {
        name
        for subclass in subclasses
        for name in (*vars(subclass), *inspect.get_annotations(subclass))
    }
    common = copy(defaults)
    for name in defaults.__struct_fields__:
        if name in shared or name not in own:
            force_setattr(common, name, getattr(settings, name))
    return common
