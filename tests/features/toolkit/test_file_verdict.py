"""When a generated file follows the members, and when it keeps its list."""

import pytest

from serfd.events import Trust
from serfd.features.toolkit.file_verdict import judge

FLAGS = "has_members", "is_complete", "has_content", "allow_empty"
EMPTY = "no member is selected"


@pytest.mark.parametrize(
    ("trust", "flags", "objection", "is_refused", "is_problem"),
    [
        ("trusted", "has_members is_complete has_content", "", False, False),
        ("trusted", "is_complete has_content", EMPTY, True, True),
        ("trusted", "is_complete", EMPTY, True, False),
        ("trusted", "is_complete has_content allow_empty", "", False, False),
        ("joining", "has_members", "joining", False, False),
        ("joining", "has_members has_content", "joining", True, False),
        ("joining", "has_members has_content allow_empty", "joining", True, False),
        ("fetching", "has_members has_content allow_empty", "fetching", True, False),
        ("fetching", "has_members is_complete has_content", "fetching", False, False),
        ("isolated", "has_members is_complete has_content", "isolated", False, True),
        ("isolated", "has_members has_content", "isolated", True, True),
        ("isolated", "is_complete has_content", "isolated", True, True),
        ("isolated", "has_content allow_empty", "", False, False),
        ("recovering", "has_members has_content", "recovering", True, True),
        ("left", "has_members is_complete has_content", "this node is leaving", False, False),
    ],
)
def test_a_file_keeps_its_list_rather_than_take_a_worse_one(
    trust, flags, objection, is_refused, is_problem
):
    verdict = judge(Trust(trust), **{each: each in flags.split() for each in FLAGS})
    assert verdict.objection.startswith(objection)
    assert (bool(verdict.objection), *verdict[1:]) == (bool(objection), is_refused, is_problem)
