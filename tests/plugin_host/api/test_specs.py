import inspect

import pluggy
import pytest

from serfd.plugin_host.api import specs


def test_the_hooks_are_the_functions_that_are_marked_as_specs() -> None:
    marked = [
        name
        for name, value in vars(specs).items()
        if inspect.isfunction(value) and hasattr(value, f"{specs.PROJECT}_spec")
    ]
    assert list(specs.HOOKS) == marked


@pytest.mark.parametrize("hook", specs.HOOKS)
def test_every_hook_gets_the_settings_and_those_of_a_running_node_the_agent(hook: str) -> None:
    assert "settings" in specs.HOOKS[hook]
    assert ("agent" in specs.HOOKS[hook]) == (hook != "needed_permissions")


@pytest.mark.parametrize("hook", specs.HOOKS)
def test_pluggy_knows_every_hook(hook: str) -> None:
    manager = pluggy.PluginManager(specs.PROJECT)
    manager.add_hookspecs(specs)
    assert getattr(manager.hook, hook).spec.argnames == specs.HOOKS[hook]
