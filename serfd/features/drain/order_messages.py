"""The messages by which one member changes the maintenance of another (docs/spec/questions.md)."""

from typing import Annotated

from msgspec import Meta, Struct

from serfd.features.drain.values import DrainState

TOPIC = "/maint"


class MaintenanceOrder(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The arguments of `ClusterAgent.change_maintenance`."""

    enable: bool
    wait: bool
    instance: str = ""
    reason: str = ""
    by: str = ""
    keep: int = 0
    force: bool = False
    until_restart: bool = False
    timeout: float = 0.0
    delay: float = 0.0
    until_gone: bool = False


class Ask(Struct, frozen=True, array_like=True):
    """A request to the member whose maintenance is to change.

    Without a ticket, it asks for one. With a ticket and an order, it begins the order or asks for
    its state. With a ticket alone, it ends the order's wait.
    """

    serial: int = 0
    offset: Annotated[int, Meta(ge=0)] = 0
    ticket: int = 0
    order: MaintenanceOrder | None = None


class Reply(Struct, frozen=True, omit_defaults=True):
    """A new ticket, the state of an order, or an error, which is final."""

    ticket: int = 0
    state: DrainState | None = None
    error: str = ""
    code: str = ""
    """One of `ERROR_CODES`, or empty."""
    knows_until_gone: bool = False
    """With a ticket: whether the member obeys `until_gone`, which 0.5.0 would ignore."""
