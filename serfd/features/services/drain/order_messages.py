"""The messages by which one member changes the maintenance of another (docs/spec/questions.md).

The sender first asks for a ticket. It then sends its order with that ticket, and repeats it to
learn how far the order has got.
"""

from typing import Annotated

from msgspec import Meta, Struct

from serfd.features.services.drain.drain_state import DrainState

TOPIC = "/maint"


class MaintenanceOrder(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The arguments of `ClusterAgent.change_maintenance`."""

    enable: bool
    """Whether maintenance is to begin, rather than end."""
    wait: bool
    """Whether to wait until load balancers and the like have applied the change."""
    instance: str = ""
    """An instance's id or a service's name; empty for the whole node."""
    reason: str = ""
    by: str = ""
    """Who gives the order."""
    keep: int = 0
    """With `wait`, and without `force`: how many other healthy instances of a service must stay."""
    force: bool = False  # ignore `keep`, and do not wait for those that keep a last instance
    until_restart: bool = False  # end maintenance when serfd has restarted and the checks pass
    timeout: float = 0.0  # seconds to wait, without `delay`
    delay: float = 0.0  # seconds to wait after the change is applied, for requests in flight
    until_gone: bool = False  # end maintenance when the instance goes or is replaced


class OrderRequest(Struct, frozen=True, array_like=True):
    """A request to the member whose maintenance is to change.

    Without a ticket, it asks for one. With a ticket and an order, it begins the order or asks for
    its state. With a ticket alone, it ends the order's wait.
    """

    serial: int = 0
    """Identifies the request while its reply is fetched in parts. `LongTopic.ask` fills it in."""
    offset: Annotated[int, Meta(ge=0)] = 0
    """How many bytes of the reply the sender has already. `LongTopic.ask` fills it in."""
    ticket: int = 0
    order: MaintenanceOrder | None = None


class Reply(Struct, frozen=True, omit_defaults=True):
    """A new ticket, the state of an order, or an error, which is final."""

    ticket: int = 0
    state: DrainState | None = None
    error: str = ""
    code: str = ""
    """The type of the error: one of the codes in `ERROR_CODES`, or empty."""
