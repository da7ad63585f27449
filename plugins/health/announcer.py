"""Writes the status of this node into its tags: not too often, and never during maintenance."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from pathlib import Path

from twisted.python.failure import Failure

from serfd.hooks import Agent, ConfigError, Health, write_atomically

TAG = "health"
MAINTENANCE = "maint"
"""The value of the tag during maintenance, which only people set and delete."""

_CHECK_PREFIX = f"{TAG}-"
_UNWELL = (Health.WARNING.text, Health.CRITICAL.text)


class Announcer:
    """Sets the tag `health`, and a tag `health-NAME` for each check that is not well."""

    def __init__(self, agent: Agent) -> None:
        self._agent = agent
        self.hold = 0.0
        """Seconds between two announcements, unless something has become critical."""
        self._last: Mapping[str, str] = {}
        """The tags that were last announced."""
        self._announced_at: float | None = None
        self._cancel_timer: Callable[[], None] = lambda: None

    def forget(self) -> None:
        """Announce the next status without waiting."""
        self._last, self._announced_at = {}, None

    def announce(self, worst: Health, unwell: Mapping[str, Health]) -> None:
        """Announce the status of this node and of some checks, now or when `hold` is over."""
        self._cancel_timer()
        agent = self._agent
        before = {tag: value for tag, value in agent.tags.items() if _is_own(tag, value)}
        tags = self._fitting(worst, unwell, before)
        if before.get(TAG) == MAINTENANCE or tags == before:
            return
        now = agent.reactor.seconds()
        # Tags that were changed by hand come back too, but not immediately: somebody else may be
        # changing them all the time.
        is_urgent = tags != self._last and any(
            value == Health.CRITICAL.text != before.get(tag) for tag, value in tags.items()
        )
        if not is_urgent and self._announced_at is not None:
            wait = self._announced_at + self.hold - now
            if wait > 0:
                self._cancel_timer = agent.later(wait, self.announce, worst, unwell)
                return
        self._last, self._announced_at = tags, now
        agent.logger.info("this node is %s", worst.text)
        agent.metrics.count("announced")
        _ = agent.update_tags(tags, delete=[*before]).addErrback(self._refused)

    def _fitting(
        self, worst: Health, unwell: Mapping[str, Health], before: Mapping[str, str]
    ) -> dict[str, str]:
        """Return the tags to announce: the worst checks first, as long as there is room."""
        tags: dict[str, str] = {TAG: worst.text}
        for name in sorted(unwell, key=lambda name: (-unwell[name], name)):
            more = {**tags, _CHECK_PREFIX + name: unwell[name].text}
            if self._agent.tags_room(more, delete=[*before]) < 0:
                break
            tags = more
        return tags

    def _refused(self, failure: Failure) -> None:
        why = failure.getErrorMessage()
        self._agent.logger.error("cannot announce the status: %s", why)
        self._agent.failed(why)


def _is_own(tag: str, value: str) -> bool:
    return tag == TAG or (tag.startswith(_CHECK_PREFIX) and value in _UNWELL)


class Maintenance:
    """Whether somebody has set the tag health=maint, which outlives a restart."""

    def __init__(self, agent: Agent) -> None:
        self._agent = agent
        self._is_on: bool | None = None
        """None until the plugin starts."""

    def is_remembered(self) -> bool:
        """Whether there was maintenance when the daemon ended."""
        file = state_file(self._agent, MAINTENANCE)
        return self._agent.tags.get(TAG) == MAINTENANCE or (file is not None and file.exists())

    def follow_tag(self) -> bool:
        """Remember whether there is maintenance; return whether it has just ended."""
        was_on, self._is_on = self._is_on, self._agent.tags.get(TAG) == MAINTENANCE
        if self._is_on == was_on:
            return False
        file = state_file(self._agent, MAINTENANCE)
        if file is not None:
            # Not in a thread: the file is empty.
            try:
                write_atomically(file, b"") if self._is_on else file.unlink(missing_ok=True)
            except OSError as error:
                self._agent.logger.error(
                    "Failed to write down the change of health=maint, a restart undoes it: %s",
                    error,
                )
        if self._is_on:
            until = "a restart, because state_dir is not set" if file is None else "that changes"
            self._agent.logger.info("health=maint was set: keeping it until %s", until)
        return was_on is True


def state_file(agent: Agent, name: str) -> Path | None:
    """Return the path of one of the plugin's files; None without a `state_dir`."""
    try:
        return agent.state_dir / name
    except ConfigError:
        return None
