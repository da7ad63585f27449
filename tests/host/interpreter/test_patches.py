"""The package's docstring lists all that serfd changes in the interpreter for plugins."""

import json
import re
import subprocess
import sys

import pytest

from serfd.host import interpreter
from serfd.host.interpreter import patches

COMPARE = '''
import asyncio, gc, json, logging, logging.config, signal, sys, threading, warnings
from importlib import import_module
from types import ModuleType

for name in ("defer", "task", "threads", "protocol", "endpoints", "epollreactor"):
    import_module(f"twisted.internet.{name}")
audit_hooks = []
sys.addaudithook(lambda event, _: event == "sys.addaudithook" and audit_hooks.append(object()))

from serfd.logs.setup import set_up
set_up("INFO", sys.stderr)

def holders():
    """Yield each module and class, with the shortest of its names first."""
    packages = ("asyncio", "threading", "logging", "warnings", "twisted")
    for name in sorted(sys.modules, key=len):
        if name.partition(".")[0] in packages:
            yield name, sys.modules[name]
            for key, value in list(vars(sys.modules[name]).items()):
                if isinstance(value, type) and value.__module__.partition(".")[0] in packages:
                    yield f"{name}.{key}", value

HOLDERS = {}
for name, holder in holders():
    is_home = not isinstance(holder, type) or name.startswith(("asyncio", holder.__module__))
    if is_home:
        HOLDERS.setdefault(id(holder), (name, holder))

def state():
    values = {
        f"{name}.{key}": [value]
        for name, holder in HOLDERS.values()
        for key, value in vars(holder).items()
        # Imports and Python's caches add these.
        if not isinstance(value, ModuleType) and key not in CACHES
    }
    values |= {f"signal.{each.name}": [signal.getsignal(each)] for each in signal.Signals}
    for name in ("gc.callbacks", "sys.meta_path", "sys.path", "logging.root.handlers"):
        values[name] = list(eval(name))
    for name in ("excepthook", "unraisablehook", "stdout", "stderr"):
        values[f"sys.{name}"] = [getattr(sys, name)]
    return values | {"sys.addaudithook": list(audit_hooks)}

CACHES = {
    "__warningregistry__", "__annotations__", "__annotations_cache__", "__slotnames__",
    "__implemented__", "__provides__", "__providedBy__", "_event_loop_policy",
}
before = state()

from serfd.config.durations import Seconds
from serfd.config.settings import Config
from serfd.host.host import PluginHost
from serfd.host.interpreter import patches
from serfd.host.loader import load
from serfd.sim.cluster import Cluster
from serfd.testing.virtual_machine import VirtualAgent, VirtualMachine
from twisted.internet.task import Clock

cluster, clock = Cluster(1, seed=1), Clock()
machine = VirtualMachine(cluster, cluster.processes["n0"])
agent = VirtualAgent(machine, cluster.config, shut_down=lambda: None)
host = PluginHost(agent, clock, hook_timeout=Seconds(30))
tables = {name: {} for name in ("single", "folder", "installed", "script")}
host.attach(load(Config(plugin_dirs=["own"], plugins=tables), agent))
host.start()
clock.pump([0.1] * 20)

after = state()
def ids(values): return [id(each) for each in values or ()]
print(json.dumps({
    "states": [each.state for each in host.stats()],
    "changed": [name for name in before | after if ids(before.get(name)) != ids(after.get(name))],
    "kept": [
        name
        for (holder, key), original in patches.originals.items()
        if before[name := f"{HOLDERS[id(holder)][0]}.{key}"][0] is original
    ],
}))
'''

PLUGIN = """
import asyncio, logging, threading
from serfd.hooks import hookimpl

logging.basicConfig(level=logging.INFO)

@hookimpl
async def start():
    asyncio.run(asyncio.sleep(0))
    await asyncio.create_task(asyncio.sleep(0))
    threading.Thread(target=int).start()
"""


@pytest.fixture(scope="module")
def seen(tmp_path_factory):
    """What changes in a new process that runs a file, a folder, a package and a bundled plugin."""
    root = tmp_path_factory.mktemp("kinds")
    files = {
        "own/single.py": PLUGIN,
        "own/folder/__init__.py": PLUGIN,
        "some_package.py": PLUGIN,
        "some_package-1.dist-info/METADATA": "Name: some_package\nVersion: 1\n",
        "some_package-1.dist-info/entry_points.txt": "[serfd.plugins]\ninstalled = some_package\n",
    }
    for name, text in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)
    result = json.loads(subprocess.check_output([sys.executable, "-c", COMPARE], cwd=root))
    assert result["states"] == ["running"] * 4
    return result


def listed(heading):
    """Return the dotted names in the first column of one of the docstring's tables."""
    section = interpreter.__doc__.partition(f"## {heading}\n")[2].partition("\n## ")[0]
    return set(re.findall(r"`(\w+\.[\w.]+)`", " ".join(re.findall(r"^\|[^|]*", section, re.M))))


def test_the_tables_list_exactly_what_changes(seen):
    assert set(seen["changed"]) == listed("What is replaced") | listed("What is added or set")


def test_the_original_of_each_replaced_name_is_kept(seen):
    assert set(seen["kept"]) == listed("What is replaced")


def test_a_name_is_not_replaced_again_after_a_library_has_wrapped_it(monkeypatch):
    class Module:
        name = "stock"

    monkeypatch.setattr(patches, "originals", {})
    patches.replace(Module, "name", "serfd({})".format)
    Module.name = f"library({Module.name})"
    patches.replace(Module, "name", "serfd({})".format)
    assert Module.name == "library(serfd(stock))"
    assert patches.originals == {(Module, "name"): "stock"}
