"""A plugin's own process imports little, and the public annotations resolve nevertheless."""

import inspect
import subprocess
import sys
from typing import get_type_hints

import pytest

from serfd import hooks


@pytest.mark.slow
def test_the_process_loads_no_agent_registry_or_gossip():
    program = "import sys, serfd.plugin_host.child.main, serfd.hooks; print(*sys.modules)"
    loaded = subprocess.check_output([sys.executable, "-c", program], text=True).split()
    unused = {"serfd.agent.running_node", "serfd.config.load", "serfd.features.services.registry"}
    assert not unused & set(loaded)
    assert [
        it
        for it in loaded
        if it.startswith(("serfd.protocol.gossip.", "serfd.protocol.extensions."))
    ] == ["serfd.protocol.gossip.questions"]


def public_signatures():
    for name in hooks.__all__:
        value = getattr(hooks, name)
        if inspect.isfunction(value) or inspect.isclass(value):
            yield name, value
        for attribute, member in inspect.getmembers(value) if inspect.isclass(value) else ():
            function = getattr(member, "fget", member)
            if inspect.isfunction(function) and not attribute.startswith("_"):
                yield f"{name}.{attribute}", function


def test_the_public_signatures_resolve():
    unresolved = set()
    for name, value in public_signatures():
        try:
            get_type_hints(value)
        except NameError:
            unresolved.add(name)
    assert unresolved == set()
    assert get_type_hints(hooks.Agent.registry.fget) == {"return": hooks.Registry}
