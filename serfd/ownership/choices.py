"""`Choices`: carries a move over a reload, which replaces the lease that knew of it."""


class Choices:
    """The resources that this node held because of a move when their plugins let go of them."""

    def __init__(self) -> None:
        self._until: dict[tuple[str, str], float] = {}
        """By plugin and key, until when a new lease counts as the replacement."""

    def keep(self, plugin: str, key: str, *, now: float, seconds: float) -> None:
        """Remember a move for so many seconds."""
        self._until = {each: until for each, until in self._until.items() if until > now}
        self._until[plugin, key] = now + seconds

    def take(self, plugin: str, key: str, *, now: float) -> bool:
        """Return whether a new lease inherits a move, and forget it."""
        return self._until.pop((plugin, key), now) > now
