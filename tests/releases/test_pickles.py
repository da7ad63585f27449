"""The last release's pickles of members, events and the client's values load today."""

import json
import subprocess
import sys

import pytest

from tests.releases.sources import LAST, ROOT, last_release_in
from tests.releases.surface import MODULES, REMOVED

DUMP = """
import enum, importlib, json, pickle, sys
import msgspec, serfd

def instances(kind):
    if issubclass(kind, enum.Enum):
        return list(kind)
    if issubclass(kind, tuple):
        return [kind._make(kind._fields)]
    if issubclass(kind, msgspec.Struct) and not hasattr(kind, "__post_init__"):
        return [kind(**{name: name for name in kind.__struct_fields__})]
    return []

assert serfd.__version__ == sys.argv[1]
found = []
for module in map(importlib.import_module, sys.argv[2:]):
    for name in getattr(module, "__all__", ()):
        kind = getattr(module, name)
        if isinstance(kind, type) and kind.__module__.startswith(("serfd.events", "serfd.client")):
            fields = getattr(kind, "__struct_fields__", None) or getattr(kind, "_fields", ())
            pickled = pickle.dumps([kind, *instances(kind)]).hex()
            found.append([module.__name__, name, fields, pickled])
print(json.dumps(found))
"""
"""Pickles each such class, and instances of values, in which each field holds its own name."""

LOAD = """
import importlib, json, pickle, sys

assert "serfd" not in sys.modules
loaded = [(*rest, pickle.loads(bytes.fromhex(pickled))) for *rest, pickled in json.load(sys.stdin)]
for module, name, fields, (kind, *instances) in loaded:
    assert kind is getattr(importlib.import_module(module), name), name
    for each in instances:
        assert type(each) is kind and [getattr(each, it) for it in fields] == fields, name
"""


@pytest.mark.slow
def test_they_load_in_a_program_that_has_imported_nothing_of_serfd(tmp_path):
    dump = [sys.executable, "-c", DUMP, LAST, *(f"serfd.{name}" for name in MODULES)]
    pickles = json.loads(subprocess.check_output(dump, cwd=last_release_in(tmp_path)))
    kept = [each for each in pickles if f"{each[0]}.{each[1]} is gone" not in REMOVED]
    assert len(kept) > 30
    given = json.dumps(kept).encode()
    subprocess.run([sys.executable, "-c", LOAD], input=given, cwd=ROOT, check=True)
