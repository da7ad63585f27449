"""The main reference is short, and with the two further pages it has the whole API."""

import builtins
import collections.abc
import inspect
import re
import typing
from pathlib import Path

import pytest

import serfd.hooks
import serfd.testing
from scripts.api_subjects import COMPONENTS, SETTINGS_TABLES, SUBJECTS
from serfd.plugin_host.api import specs

ROOT = Path(__file__).parents[2]
MAIN = (ROOT / "docs/reference/plugin-api.md").read_text()
ADVANCED = (ROOT / "docs/reference/plugin-api-advanced.md").read_text()
PARTS = (ROOT / "docs/reference/plugin-components.md").read_text()
GUIDE = (ROOT / "docs/guides/plugins.md").read_text()
PUBLIC = {
    name: getattr(module, name)
    for module in (serfd.hooks, serfd.testing)
    for name in module.__all__
}


def names(page):
    """Return the classes, functions and constants that have a section."""
    heading = "###" if page is ADVANCED else "##"  # that page has subjects above them
    found = set(re.findall(rf"^{heading} (\S+)", page, re.MULTILINE))
    return found - {"Hooks", *specs.HOOKS}


def entries(page):
    found = re.findall(r"^#+ (\S+)\n(.*?)(?=^#|\Z)", page, re.DOTALL | re.MULTILINE)
    return {name: text.strip() for name, text in found}


def attributes(page, kind):
    fields = re.findall(r"^- `(\w+)", entries(page).get(kind, ""), re.MULTILINE)
    return {*fields, *re.findall(rf"^#+ {kind}\.(\w+)", page, re.MULTILINE)}


def is_for_serfd_itself(kind, name):
    internal = inspect.getsource(kind).partition("\n    # For the ")[2]
    return re.search(rf"^    (def )?{name}\b", internal, re.MULTILINE) is not None


def test_the_main_reference_is_short():
    """test_hook_examples.py limits the length of the examples."""
    assert len(re.sub(r"```python\n.*?```", "", MAIN, flags=re.DOTALL).split()) <= 4000
    assert len(names(MAIN)) <= 30


def test_each_name_with_a_section_can_be_imported_and_each_public_name_has_one():
    assert names(MAIN) | names(ADVANCED) | names(PARTS) == PUBLIC.keys()
    described = entries(PARTS) | entries(ADVANCED) | entries(MAIN)
    assert [name for name in (*PUBLIC, *specs.HOOKS) if not described.get(name)] == []


def test_each_name_for_advanced_use_is_under_one_subject():
    listed = " ".join([*SUBJECTS.values(), COMPONENTS]).split()
    assert len(listed) == len(set(listed))
    assert PUBLIC.keys() - names(MAIN) - set(listed) == set(), "add it to scripts/api_subjects.py"


def test_each_component_has_a_sentence_on_the_page_for_advanced_use():
    assert set(re.findall(r"^- \[`(\w+)`\]\(\S+\): \S.*\.$", ADVANCED, re.M)) == names(PARTS)


@pytest.mark.parametrize("kind", SETTINGS_TABLES)
def test_the_page_that_a_class_of_settings_links_to_has_all_its_fields(kind):
    page = re.search(r"\(\.\./(.*)#", SETTINGS_TABLES[kind])[1]
    named = set(re.findall(r"`(\w+)`", (ROOT / "docs" / page).read_text()))
    assert set(PUBLIC[kind].__struct_fields__) <= named


def test_the_signatures_of_the_main_reference_need_no_other_page():
    signatures = re.findall(r"^(?:- )?`\w+([(:][^`]*)`", MAIN, re.MULTILINE)
    used = set(re.findall(r"(?<![\w'])_?[A-Z]\w+", " ".join(signatures)))
    assert {"Member", "Instance", "InStep"} <= used
    standard = {*dir(builtins), *typing.__all__, *collections.abc.__all__}
    standard |= {"ModuleType", "Path", "PathLike"}
    assert used - standard - names(MAIN) == {"Deferred"}  # which the introduction explains


@pytest.mark.parametrize("kind", ["Agent", "SerfCluster", "Member", "Instance", "InStep"])
def test_no_attribute_is_on_both_pages(kind):
    assert attributes(MAIN, kind)
    assert attributes(MAIN, kind) & attributes(ADVANCED, kind) == set()


def test_no_attribute_of_a_class_in_the_main_reference_is_missing_from_both_pages():
    missing = {
        f"{kind}.{name}"
        for kind in names(MAIN)
        if isinstance(PUBLIC[kind], type)
        for base in PUBLIC[kind].__mro__
        if base.__module__.startswith("serfd.")
        for name in vars(base).keys() - attributes(MAIN, kind) - attributes(ADVANCED, kind)
        if not name.startswith("_") and not is_for_serfd_itself(base, name)
    }
    assert missing == set()


def test_each_method_of_the_agent_that_the_manual_calls_is_in_the_reference():
    pages = [ROOT / "README.md", *ROOT.glob("docs/**/*.md")]
    text = "".join(page.read_text() for page in pages)
    named = set(re.findall(r"\bagent\.([a-z_]+)", text)) & set(dir(serfd.hooks.Agent))
    assert named - attributes(MAIN, "Agent") - attributes(ADVANCED, "Agent") == set()


def test_the_guide_teaches_only_what_the_main_reference_has():
    imported = ", ".join(re.findall(r"^from serfd\.\w+ import (.*)", GUIDE, re.MULTILINE))
    assert set(imported.split(", ")) <= names(MAIN)
    table = GUIDE.partition("\n## The agent\n")[2].partition("\n## ")[0].partition("|")[2]
    used = {*re.findall(r"agent\.(\w+)", GUIDE), *re.findall(r"`([a-z_]+)", table)}
    assert used == attributes(MAIN, "Agent")
    assert set(re.findall(r"\bcluster\.(\w+)", GUIDE)) <= attributes(MAIN, "SerfCluster")


def test_the_entries_have_the_signatures_and_docstrings_of_the_code():
    main, advanced = entries(MAIN), entries(ADVANCED)
    assert serfd.hooks.Agent.member.__doc__ in main["Agent.member"]
    assert "timeout: float | None=60," in main["Agent.run"]
    assert "on: Any='n1'" in main["SerfCluster.load"]
    assert {"Agent.ask_member", "Agent.watch", "Agent.ask_plugin"} <= advanced.keys()
    assert "- `holder: str`: The name of the member that holds" in advanced["Lease"]
    assert "Create it in the plugin's `__init__`" in advanced["Owners"]
    assert "#ownedsettings)" in advanced["ResourceSettings"]
    assert "`gained`" in advanced["OwnedSettings"]
    assert "`gained`" not in advanced["ResourceSettings"]


def test_a_class_whose_internal_base_has_its_name_shows_the_inherited_methods():
    found = entries(PARTS)
    assert "It inherits" not in found["LongTopic"]
    assert {"LongTopic.ask", "LongTopic.survey"} <= found.keys()
