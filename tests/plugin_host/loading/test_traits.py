"""A bundled plugin declares its traits, whatever its name is."""

import pytest

from serfd.plugin_host.loading.traits import ORDINARY

DECLARATION = """
from serfd.hooks._bundled import Traits

def traits_of(table):
    return Traits(has_handlers=True)
"""


def write(plugins, parent, declaration):
    folder = parent / "pager"
    folder.mkdir()
    plugins.write("__init__", "", to=folder)
    if declaration:
        (folder / "traits.py").write_text(declaration)


def test_a_bundled_plugin_that_declares_handlers_takes_once(plugins):
    write(plugins, plugins.bundled, DECLARATION)
    (plugin,) = plugins.load(pager={"once": True})
    assert plugin.options.once


@pytest.mark.parametrize(
    ("declaration", "error"),
    [("", "must see every event itself"), ("import nowhere", "'pager' cannot be imported")],
)
def test_one_without_a_valid_declaration_does_not(plugins, declaration, error):
    write(plugins, plugins.bundled, declaration)
    assert error in plugins.error(pager={"once": True})


def test_the_declaration_in_a_users_copy_does_not_count(plugins):
    write(plugins, plugins.own, DECLARATION)
    (plugin,) = plugins.load("pager")
    assert plugin.traits == ORDINARY
