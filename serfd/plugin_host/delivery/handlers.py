"""`PluginHandlers`: answers a table's questions about one instance of its plugin."""

from dataclasses import dataclass
from typing import override

from serfd.agent.mailbox import Lost, Pending
from serfd.events import UserEvent
from serfd.plugin_host.delivery.context import DeliveryContext
from serfd.plugin_host.delivery.option import Option
from serfd.plugin_host.delivery.row import Logged
from serfd.plugin_host.delivery.table import Handlers
from serfd.plugin_host.hook_calls import hook_of


@dataclass(eq=False, repr=False)
class PluginHandlers(Handlers):
    """Reads the answers from the plugin's hooks, terms and option. `Handlers` has the questions."""

    _context: DeliveryContext
    _option: Option

    @override
    def count_for(self, event: Pending) -> int:
        plugin = self._context.plugin
        terms = self._context.terms
        if terms.awaits_filters or not plugin.traits.has_handlers or type(event) is Lost:
            return 0
        return terms.count_handlers(event) if hook_of(event) in plugin.hooks else 0

    @override
    def is_named(self, event: Logged) -> bool:
        if type(event) is not UserEvent:
            return False
        is_in_filters = f"user:{event.name}" in (self._context.terms.filters or ())
        return is_in_filters or event.name in self._context.plugin.named_events.names

    @override
    def handled_at(self, event: UserEvent) -> float:
        return self._option.handled_at(event)
