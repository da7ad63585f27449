"""A `*` that does not mean what it seems to is refused, with the pattern to write."""

import pytest

from serfd.client.envelopes import envelope
from serfd.protocol.serf.choices import why_refused
from serfd.protocol.serf.misleading_stars import why_misleading


@pytest.mark.parametrize(
    ("pattern", "meant"),
    [
        ("cache*", "cache.*"),
        ("web-*|db*", "web-.*|db.*"),
        ("1.2*", "1.2.*"),
        ("web*-eu", "web.*-eu"),
        (".*", ".+"),
        ("^[a-z*]*$", "^[a-z*]+$"),
        ("blue|.*", "blue|.+"),
        (r"\d*", r"\d+"),
        (r"1\.2*", r"1\.2.*"),
    ],
)
def test_the_error_has_a_pattern_that_is_accepted(pattern, meant):
    assert f"write 'role={meant}'" in why_misleading("role", pattern)
    assert why_misleading("role", meant) == ""


@pytest.mark.parametrize(
    "pattern",
    ["^$", "|no", "(no)?", "|.*", "blue.*", r"blue-\d*", r"a\pL*", r"a\x41*", "a[b*]", r"a\*",
     "v1(0)*", "a[[:digit:]]*", r"\Qa*\E"],
)  # fmt: skip
def test_a_pattern_that_means_what_it_seems_to_is_accepted(pattern):
    assert why_misleading("role", pattern) == ""


def test_a_lookup_of_members_may_have_any_pattern(serf_cluster):
    members = [serf_cluster(1).member("n1")]
    assert why_refused(envelope("", None, {"role": ".*"}), members, []) == ""
    assert "'role=|.*'" in why_refused(envelope("run", None, {"role": ".*"}), members, [])
