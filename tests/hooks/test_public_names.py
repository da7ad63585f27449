"""What `serfd.hooks` offers is promised to users, so it grows only by what a guide teaches."""

import json
import re
from pathlib import Path

import serfd.hooks
from serfd.hooks import _bundled
from tests.releases.surface import FOR_THE_HOST, attributes

ROOT = Path(__file__).parents[2]
RECORDS = [json.loads(path.read_text()) for path in ROOT.glob("tests/releases/*/surface.json")]
GUIDES = "".join(page.read_text() for page in ROOT.glob("docs/guides/*.md"))
UNDOCUMENTED = {
    "ask_votes", "at_stop", "end_answers", "follow_votes", "report_unfinished", "shared",
    "unfinished",
}  # fmt: skip
"""Members of `Agent` that are for serfd's own components, and on no page for users."""
ADVICE = "teach it in docs/guides/, or put it into serfd/hooks/_bundled.py"


def test_a_name_that_no_release_had_is_taught_in_a_guide():
    new = [
        name
        for name in serfd.hooks.__all__
        if not any(f"serfd.hooks.{name}" in record for record in RECORDS)
    ]
    assert [name for name in new if not re.search(rf"\b{name}\b", GUIDES)] == [], ADVICE


def test_a_member_of_the_agent_that_no_release_had_is_taught_in_a_guide():
    released = {fact for record in RECORDS for fact in record["serfd.hooks.Agent"]}
    new = [
        name
        for name in attributes(serfd.hooks.Agent) - UNDOCUMENTED
        if f".{name}" not in released and f"serfd.hooks.Agent.{name}" not in FOR_THE_HOST
    ]
    assert [name for name in new if not re.search(rf"\bagent\.{name}\b", GUIDES)] == [], ADVICE


def test_the_private_names_are_neither_exported_nor_in_the_manual_for_users():
    assert not set(_bundled.__all__) & set(dir(serfd.hooks))
    pages = [*ROOT.glob("docs/reference/*.md"), *ROOT.glob("docs/guides/*.md")]
    assert [page.name for page in pages if "hooks._bundled" in page.read_text()] == []
