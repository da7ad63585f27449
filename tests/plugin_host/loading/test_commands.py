"""A later file replaces a plugin's command, and adds to its other lists."""

import pytest

from serfd.config.load import load

PLUGIN = """
from serfd.hooks import ResourceSettings

class Plugin:
    class Settings(ResourceSettings, frozen=True, kw_only=True):
        check: tuple[str, ...] = ()
        reload: str | tuple[str, ...] = ()

    def __init__(self, agent, settings):
        for key in ("gained", "check", "reload"):
            agent._agent.seen.append(" ".join(getattr(settings, key)))

    @hookimpl
    def start(self): pass
"""


@pytest.fixture
def merged(tmp_path):
    """Returns the plugins' tables for some files."""

    def merged(*texts):
        paths = [tmp_path / f"{number}.toml" for number in range(len(texts))]
        for path, text in zip(paths, texts, strict=True):
            path.write_text(text)
        return load(paths).plugins

    return merged


@pytest.mark.usefixtures("both_modes")
def test_the_type_says_what_is_a_command_and_not_the_name(plugins, agent, merged):
    plugins.write_module("own", PLUGIN)
    table = "plugins.own = {{ gained = ['{0}'], check = ['{0}'], reload = ['{0}'] }}"
    plugins.load(tables=merged(*map(table.format, "abc")))
    assert agent.seen == ["c", "a b c", "a b c"]


def test_a_reload_notices_that_two_halves_have_become_one_command(merged):
    halves = "plugins.a.gained = ['ls']", "plugins.a.gained = ['-l']"
    assert merged(*halves) == merged(*halves)
    assert merged(*halves) != merged("plugins.a.gained = ['ls', '-l']")
