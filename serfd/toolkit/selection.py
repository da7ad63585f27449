"""Members that other programs should not use, because of their tags.

Plugins import it from `serfd.hooks`.
"""

from collections.abc import Callable, Iterable

from serfd.events import Member

NOT_WELL = ("health=critical", "health=maint")
"""The tags of members that are not well; the plugin `health` sets them."""


def lacks_tags(tags: Iterable[str]) -> Callable[[Member], bool]:
    """Return a function that checks whether a member has none of these tags, each `TAG=VALUE`.

    Raises ValueError for a tag without `=`.
    """
    unwanted = []
    for each in tags:
        tag, equals, value = each.partition("=")
        if not equals:
            raise ValueError(f"exclude has {each!r}, expected a tag like 'health=critical'")
        unwanted.append((tag, value))
    return lambda member: all(member.tags.get(tag) != value for tag, value in unwanted)
