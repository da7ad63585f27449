"""A change of tags as one mapping, in which None deletes a tag."""

from collections.abc import Mapping


def to_set_and_delete(change: Mapping[str, str | None]) -> tuple[dict[str, str], list[str]]:
    """Return the tags that a change sets, and those that it deletes."""
    to_set = {tag: value for tag, value in change.items() if value is not None}
    return to_set, [tag for tag in change if tag not in to_set]
