"""Go's regular expressions: what they match, which are refused, and what they cost."""

import re
import sys
from contextlib import suppress
from random import Random

import pytest
import re2

from serfd.protocol.serf import patterns
from serfd.protocol.serf.patterns import (
    ASKER_BURST,
    PATTERN_MAX,
    CompileBudget,
    PatternTooLong,
    compiled,
    matcher,
    price,
    rpc_matcher,
)


@pytest.fixture(autouse=True, params=["re2", "rust"])
def engine(request, monkeypatch):
    if request.param == "rust":
        monkeypatch.setitem(sys.modules, "re2", None)
    patterns._re2.cache_clear()
    compiled.cache_clear()
    yield
    patterns._re2.cache_clear()
    compiled.cache_clear()


@pytest.mark.parametrize(
    ("pattern", "value", "whole", "found"),
    [
        ("web", "web-1", False, True),
        ("web", "web-1", True, False),
        ("web-1", "web-1", True, True),
        ("w.b.*", "web-1", True, True),
        ("", "", True, True),
        ("", "web", True, False),
        ("staging|prod", "staging/../../x", True, False),
        ("staging|prod", "--force=prod", True, False),
        ("web|webmail", "webmail", True, True),
        ("web|db", "web\n", True, False),
        ("(?m)^web$", "web\nx", True, False),
        ("a|b", "xa", True, False),
        (r"\d+$", "é1", False, True),
        ("x$", "\udcffx", False, True),  # bytes from the network that are not valid UTF-8
    ],
)
def test_a_pattern_is_found_anywhere_or_matches_the_whole_string(
    pattern: str, value: str, whole: bool, found: bool
) -> None:
    assert matcher(pattern, whole=whole)(value) is found


def test_the_status_filter_of_a_plain_query_needs_no_engine():
    values = ["", "alive", "a\nb", "a\n"]
    matching = list(filter(rpc_matcher(".*"), values))
    assert patterns._re2.cache_info().misses == 0
    assert matching == list(filter(rpc_matcher("(?:.*)"), values))


def test_serfs_rpc_anchors_only_the_first_and_the_last_alternative():
    values = ["web", "webmail", "mongodb", "cobweb", "dbus"]
    assert list(filter(rpc_matcher("web|db"), values)) == ["web", "webmail", "mongodb"]


@pytest.mark.parametrize("pattern", ["[0-9.]+", "[0-9A-Za-z][0-9A-Za-z_.-]*", r"v1\.[0-9]+"])
def test_a_usual_pattern_of_an_argument_needs_no_engine(pattern):
    assert not matcher(pattern, whole=True)("1; reboot")
    assert compiled.cache_info().misses == 0


@pytest.mark.parametrize("pattern", ["[a-z]*[a-z]*", "[a-z]+a", "[^a]+", "a.*", "a++", "[é]+"])
def test_a_pattern_that_could_backtrack_or_differs_in_python_goes_to_the_engine(pattern):
    with suppress(ValueError):
        matcher(pattern, whole=True)
    assert compiled.cache_info().misses == 1


@pytest.mark.slow
def test_a_simple_pattern_means_what_the_engine_would_make_of_it():
    random = Random(1)
    in_sets = [*"az09_./+@-", "a-z", "0-9", "z-a", "A-z", "_-a"]
    without_engine = 0
    for _ in range(1500):
        sets = [f"[{''.join(random.choices(in_sets, k=count))}]" for count in (1, 2, 3)]
        atoms = random.choices([*sets, "a", "0", "-", "_", r"\."], k=random.randint(1, 2))
        pattern = "".join(atoms) + random.choice(["", "*", "+"])
        if isinstance(by_engine := compiled(pattern.encode(), whole=True), str):
            with pytest.raises(ValueError, match=re.escape(by_engine)):
                matcher(pattern, whole=True)
            continue
        before = compiled.cache_info()
        test = matcher(pattern, whole=True)
        without_engine += compiled.cache_info() == before
        for length in [0, 1, 2, 3] * 8:
            value = "".join(random.choices("az09_./+@-Z^\né\udcff", k=length))
            expected = bool(by_engine(value.encode("utf-8", "surrogateescape")))
            assert test(value) is expected, (pattern, value)
    assert without_engine > 1000


def test_a_pattern_takes_linear_time() -> None:
    assert not matcher("(a+)+$", whole=False)("a" * 5000 + "b")


@pytest.mark.parametrize("pattern", ["(a", "a(?=b)", "*", "(x{900}y{900}z{900}){1}" * 40])
def test_a_pattern_that_is_invalid_or_takes_too_much_memory_is_refused(pattern: str) -> None:
    with pytest.raises(ValueError, match=r"\w"):
        matcher(pattern, whole=False)


@pytest.mark.parametrize("whole", [False, True])
@pytest.mark.parametrize(
    ("pattern", "reason"), [("we(b", "missing ): we(b"), ("\\q", "invalid escape sequence: \\q")]
)
def test_an_error_shows_the_pattern_as_it_was_written(
    pattern: str, reason: str, whole: bool
) -> None:
    with pytest.raises(ValueError) as caught:  # noqa: PT011
        matcher(pattern, whole=whole)
    assert str(caught.value) == reason


def test_an_invalid_pattern_is_compiled_only_once() -> None:
    before = compiled.cache_info()
    for _ in range(3):
        with pytest.raises(ValueError, match="missing"):
            matcher("only(once", whole=False)
    after = compiled.cache_info()
    assert (after.misses - before.misses, after.hits - before.hits) == (1, 2)


def test_a_pattern_that_is_too_long_is_refused() -> None:
    with pytest.raises(PatternTooLong, match="of 1025 bytes, at most 1024"):
        matcher("x" * (PATTERN_MAX + 1), whole=False)


@pytest.mark.parametrize("pattern", ["\\pL" * 341, "(?i)[\\pL\\pN]{40}" * 50, "x{0,1000}" * 100])
def test_a_pattern_that_takes_long_to_compile_is_refused_without_being_compiled(
    pattern: str,
) -> None:
    misses = compiled.cache_info().misses
    with pytest.raises(ValueError, match="too large"):
        matcher(pattern, whole=False)
    assert compiled.cache_info().misses == misses


@pytest.mark.parametrize(
    "pattern",
    ["^web-[0-9]{1,3}$", "(?i)^(web|db|cache)[-_]", "|".join(f"n{i}" for i in range(200))],
)
def test_patterns_of_everyday_use_are_cheap(pattern: str) -> None:
    assert price(pattern.encode()) < ASKER_BURST / 2


def test_each_asker_has_a_share_of_the_time_for_compiling() -> None:
    budget = CompileBudget()
    expensive = [b"\\pL" * 10 + b"%d" % number for number in range(20)]
    assert [budget.pay(pattern, "a", 0.0) for pattern in expensive[:3]] == [True, False, False]
    assert budget.pay(expensive[0], "a", 0.0)  # paid for already
    assert budget.pay(expensive[1], "b", 0.0)
    # The time for all askers together is used up, except for a cheap pattern.
    paid = [budget.pay(expensive[number], asker, 0.0) for number, asker in enumerate("cdef", 2)]
    assert paid == [True, False, False, False]
    assert budget.pay(b"web-.*", "c", 0.0)
    assert budget.pay(expensive[3], "a", 1.0)


def test_the_owners_patterns_cost_nothing() -> None:
    budget = CompileBudget()
    for number in range(100):
        budget.allow(b"web-%d" % number)
    assert all(budget.pay(b"web-%d" % number, "n2", 0.0) for number in range(100))


@pytest.mark.parametrize(
    "pattern", ["((a{100}){100}){100}", r"\pL{50}", r"(.{30}){30}" * 9, r"(\Qabc\E.){1000}"]
)
def test_a_short_pattern_that_expands_is_refused(pattern):
    with pytest.raises(ValueError, match=r"too large|repetition"):
        matcher(pattern, whole=False)


@pytest.mark.parametrize("engine", ["rust"], indirect=True)
def test_an_asker_pays_for_what_a_pattern_expands_to():
    budget = CompileBudget()
    assert [budget.pay(b"(.{15}){15}%d" % n, "a", 0.0) for n in range(2)] == [True, False]


PIECES = [
    *"aaabbAé1_- .^$|()[]{}*+?&~<#,", "(?i)a", "(?s:", "(?m)^", "(?:", "(a|b)", "[^a]", "[a-c]",
    "[^", "[[:alpha:]]", "[:^digit:]", "[a&&b]", "[]a]", r"[\d-b]", r"[^\W1]", "{2}", "{1,2}",
    "{,2}", "{0}", "{2,1}", r"\d", r"\w", r"\W", r"\s", r"\b", r"\A", r"\z", r"\.", r"\<", r"\n",
    r"\1", r"\141", r"\x61", r"\x{e9}", r"\p{Latin}", r"\PN", r"\p{^Lu}", r"\Q.*\E", r"\Z", "(?x)",
]  # fmt: skip
VALUES = ["", *"abAéÉ1٣_- .[]{&<\n\v", "aa", "ab", "a\n", "a\nb", "éa", "a b", ".*", "a{,2}"]


@pytest.mark.slow
@pytest.mark.parametrize("engine", ["rust"], indirect=True)
def test_both_engines_accept_and_match_the_same():
    chance = Random(1)
    options = re2.Options()
    options.log_errors = False
    valid = 0
    for _ in range(2000):
        pattern = "".join(chance.choices(PIECES, k=chance.randint(1, 4)))
        whole = chance.random() < 0.5
        try:
            expected = getattr(re2.compile(pattern, options), "fullmatch" if whole else "search")
        except re2.error:
            with pytest.raises(ValueError, match=r"\w"):
                matcher(pattern, whole=whole)
            continue
        found = matcher(pattern, whole=whole)
        assert list(filter(found, VALUES)) == list(filter(expected, VALUES)), pattern
        valid += 1
    assert 700 < valid < 2000
