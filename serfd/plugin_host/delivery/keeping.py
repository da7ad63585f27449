"""`Keeping`: what a plugin's options promise about its events across a restart."""

from typing import NamedTuple

from serfd.agent.mailbox import Lost, Pending
from serfd.events import UserEvent
from serfd.plugin_host.loading.building import LoadedPlugin


class Keeping(NamedTuple):
    """What a mailbox stores if the daemon has a `state_dir`."""

    user_events: bool = False
    changes: bool = False
    """Whether changes of members and services are stored. For hooks, catching up replaces that."""
    is_durable: bool = False
    """Whether stored events run however old they are, and even if they had begun."""
    guards_hook: bool = False
    """Whether a user event begins with its hook, and not only with one of its scripts."""
    posted: frozenset[str] | None = None
    """For a webhook, the filters of the user events that it posts. It gets no others, and the
    time of their arrival is stored too."""
    chosen_events: bool = False
    """Whether those for chosen members are stored without `user_events`: nobody may stand in."""

    @property
    def marks(self) -> bool:
        """Whether the journal must say which user events have begun."""
        return self.user_events and not self.is_durable

    @property
    def any_user_events(self) -> bool:
        """Whether all user events are stored, or some."""
        return self.user_events or self.chosen_events

    def wants(self, event: UserEvent) -> bool:
        """Return whether a user event may enter the mailbox."""
        return self.posted is None or not self.posted.isdisjoint(("user", f"user:{event.name}"))

    def stores(self, event: Pending) -> bool:
        """Return whether an event gets a row in the journal."""
        if self.chosen_events and isinstance(event, UserEvent) and event.envelope:
            return True
        return self.user_events if isinstance(event, UserEvent | Lost) else self.changes


def keeping_of(plugin: LoadedPlugin) -> Keeping:
    """Return what a plugin's mailbox stores."""
    runs_scripts = plugin.traits.runs_scripts
    posted = plugin.traits.posted
    guards_hook = handles_user_events(plugin) and not runs_scripts
    if plugin.options.durable is None:
        # A post may wait for a day, in which all the members that could stand in may restart.
        is_in_order = plugin.traits.needs_once
        guards_hook &= not is_in_order  # `once` repeats a post that a crash has cut off
        is_stored = runs_scripts or is_in_order or (guards_hook and not has_stand_ins(plugin))
        return Keeping(
            user_events=is_stored,
            changes=runs_scripts,
            guards_hook=guards_hook,
            posted=posted,
            chosen_events=guards_hook and plugin.options.once,
        )
    is_durable = plugin.options.durable
    return Keeping(
        user_events=is_durable and "user_event" in plugin.hooks,
        changes=is_durable,
        is_durable=is_durable,
        guards_hook=guards_hook,
        posted=posted,
    )


def stores_failures(plugin: LoadedPlugin) -> bool:
    """Return whether a plugin's failed events outlast the daemon."""
    if plugin.options.event_retries:
        return True
    if plugin.options.durable is None:
        return not plugin.traits.tracks_own_work or keeping_of(plugin).user_events
    return plugin.options.durable


def handles_user_events(plugin: LoadedPlugin) -> bool:
    """Return whether a plugin does something for user events that must be done once."""
    return plugin.traits.has_handlers and "user_event" in plugin.hooks


def has_stand_ins(plugin: LoadedPlugin) -> bool:
    """Return whether one member's call stands for all."""
    return plugin.options.once or plugin.traits.has_own_once


def lets_changes_pass(plugin: LoadedPlugin) -> bool:
    """Return whether changes overtake a postponed user event, as one that awaits a receiver."""
    traits = plugin.traits
    return traits.posted is not None and (traits.needs_once or not traits.has_own_once)


def repeats_cut_off(plugin: LoadedPlugin) -> bool:
    """Return whether a call is repeated after a reload or the end of its process has cut it off."""
    options = plugin.options
    is_asked_for = options.durable or options.once or options.event_retries
    return bool(is_asked_for or plugin.traits.tracks_own_work)


def is_fire_and_forget(plugin: LoadedPlugin) -> bool:
    """Return whether a plugin's hooks succeed whatever becomes of their events."""
    return plugin.traits.tracks_own_work and not (plugin.options.once or plugin.traits.runs_scripts)
