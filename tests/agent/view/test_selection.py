"""Members that are left out because of their tags."""

import pytest

from serfd.hooks import NOT_WELL, lacks_tags
from tests.plugins.values import member


@pytest.mark.parametrize(
    ("tags", "is_kept"),
    [
        ({}, True),
        ({"health": "passing"}, True),
        ({"health": "warning"}, True),
        ({"health": "critical"}, False),
        ({"health": "maint", "role": "web"}, False),
        ({"other": "critical"}, True),
    ],
)
def test_only_members_with_an_excluded_tag_are_left_out(tags, is_kept):
    assert lacks_tags(NOT_WELL)(member("web1", tags=tags)) is is_kept
    assert lacks_tags(())(member("web1", tags=tags))


def test_an_excluded_tag_has_a_value():
    assert not lacks_tags(["dc=a=b"])(member("web1", tags={"dc": "a=b"}))
    with pytest.raises(ValueError, match="exclude has 'health', expected a tag like"):
        lacks_tags(["health"])
