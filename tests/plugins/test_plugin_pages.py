"""Every bundled plugin has a page, docs/plugins/NAME.md, that agrees with its code."""

import re
import tomllib
from pathlib import Path

import pytest

from scripts.settings_tables import pages_with_tables
from tests.plugins.agents import built

ROOT = Path(__file__).parents[2]
PLUGINS = {path.stem for path in (ROOT / "plugins").glob("*.py")}
PLUGINS |= {path.parent.name for path in (ROOT / "plugins").glob("*/__init__.py")}
PAGES = {path.stem: path.read_text() for path in (ROOT / "docs/plugins").glob("*.md")}

_each = pytest.mark.parametrize("name", sorted(PAGES.keys() & PLUGINS))


def test_every_plugin_has_a_page_and_every_page_a_plugin():
    assert PAGES.keys() == PLUGINS


@_each
def test_a_page_has_the_generated_table_of_settings(name):
    assert f"<!-- make reference: plugins.{name}:Plugin.Settings " in PAGES[name]


def test_the_tables_of_settings_are_up_to_date():
    for page, content in pages_with_tables().items():
        assert page.read_text() == content, "run `make reference`"


@_each
def test_the_first_example_of_a_page_loads(name):
    example = re.search(r"^```toml\n(.*?)^```$", PAGES[name], re.DOTALL | re.MULTILINE)
    assert example is not None
    tables = tomllib.loads(example[1])["plugins"]
    if "#a-secret-for-jobs" in PAGES[name][: example.start()]:  # It has a file of its own.
        tables["runner"]["secret"] = "the job secret of this cluster"
    assert name in [loaded.name for loaded in built(tables)]
    assert PAGES[name].startswith(f"# {name}: ")


@_each
def test_the_index_links_to_each_page(name):
    assert f"](plugins/{name}.md)" in (ROOT / "docs/README.md").read_text()
