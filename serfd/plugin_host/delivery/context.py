"""`DeliveryContext`: what the parts that serve one instance of a plugin have in common."""

from collections.abc import Callable
from dataclasses import dataclass

from twisted.internet.interfaces import IReactorTime

from serfd.plugin_host.delivery.failure_policy import FailurePolicy
from serfd.plugin_host.delivery.plugin_state import PluginState
from serfd.plugin_host.delivery.row import Logged
from serfd.plugin_host.delivery.table import Table
from serfd.plugin_host.hook_calls import Tally
from serfd.plugin_host.loading.building import LoadedPlugin
from serfd.plugin_host.loading.terms import Terms


@dataclass(eq=False, repr=False, slots=True)
class DeliveryContext:
    """Gives the parts that serve one instance of a plugin what they all need.

    The runner makes it, and only the plugin's `Deliveries` changes it.
    """

    plugin: LoadedPlugin
    table: Table
    policy: FailurePolicy
    tally: Tally
    clock: IReactorTime
    state: Callable[[], PluginState]
    terms: Terms
    is_reloading: bool = False
    """Whether new settings wait for the plugin, or it is taking them."""
    is_removed: bool = False
    """Whether a reload has removed the plugin."""
    has_given_up: bool = False
    """Whether a stopping plugin's time for events is up."""

    @property
    def returns_mean_success(self) -> bool:
        """Whether an event is handled if its hook returns."""
        return self.plugin.traits.has_handlers and not self.terms.takes_rows

    def has_no_handler(self, event: Logged) -> bool:
        """Return whether the plugin is sure to do nothing for an event."""
        terms = self.terms
        may_change = self.is_reloading and not terms.has_fixed_filters
        return not (may_change or terms.may_gain_handlers or terms.matches(event))
