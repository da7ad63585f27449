"""What a release has pickled loads today, in a program that has imported nothing of serfd."""

import json
import pickle
import subprocess
import sys

import pytest

from serfd.gossip.questions import Question
from tests.releases.sources import LAST, ROOT, code_of
from tests.releases.surface import MODULES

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
found = {}
for module in map(importlib.import_module, sys.argv[2:]):
    for name in getattr(module, "__all__", ()):
        kind = getattr(module, name)
        if isinstance(kind, type) and kind.__module__.startswith("serfd."):
            fields = getattr(kind, "__struct_fields__", None) or getattr(kind, "_fields", ())
            pickled = pickle.dumps([kind, *instances(kind)]).hex()
            found.setdefault(kind.__module__, []).append([module.__name__, name, fields, pickled])
print(json.dumps(found))
"""
"""Pickles each public class, and instances of values, in which each field holds its own name."""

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
@pytest.mark.parametrize("version", sorted({"0.11.0", LAST}))
def test_the_pickles_of_each_public_class_load(version, tmp_path):
    dump = [sys.executable, "-c", DUMP, version, *(f"serfd.{name}" for name in MODULES)]
    by_home = json.loads(subprocess.check_output(dump, cwd=code_of(version, tmp_path)))
    assert sum(map(len, by_home.values())) > 100
    # Each module that has moved is the first that its program imports. The others share one.
    moved = [home for home in by_home if not (ROOT / f"{home.replace('.', '/')}.py").exists()]
    programs = [by_home.pop(home) for home in moved]
    programs.append([each for pickles in by_home.values() for each in pickles])
    for pickles in programs:
        given = json.dumps(pickles).encode()
        subprocess.run([sys.executable, "-c", LOAD], input=given, cwd=ROOT, check=True)


def test_a_pickled_question_loads_after_a_rollback(tmp_path):
    load = "import pickle, sys; assert pickle.load(sys.stdin.buffer).member == 'n2'"
    pickled = pickle.dumps(Question("n2", b"ready?"))
    old = code_of("0.13.0", tmp_path)
    subprocess.run([sys.executable, "-c", load], input=pickled, cwd=old, check=True)
