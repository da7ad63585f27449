"""This node's own instances of services: their definitions, checks and maintenance."""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from serfd.features.services.registry import Registry as Registry
else:

    def __getattr__(name: str) -> type:
        """Import `Registry` only when somebody resolves the annotation `services.Registry`."""
        if name != "Registry":
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        from serfd.features.services.registry import Registry

        return Registry
