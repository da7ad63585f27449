"""What programs and configurations can rely on, read from whichever serfd is imported.

Defaults are no part of it: a release may choose better ones.
"""

import dis
import enum
import inspect
import json
import re
from collections import defaultdict
from functools import cache
from importlib import import_module
from itertools import pairwise
from pathlib import Path
from typing import Literal, get_args, get_origin

import msgspec

import serfd
from serfd.config import serf_json
from serfd.config.settings import Config
from serfd.ctl import command_table
from serfd.daemon.main import OPTIONS
from serfd.features.failover.operations.resources import Resources
from serfd.features.services.registry import Registry
from serfd.hooks import METRICS, NodeProblem, hookimpl
from serfd.plugin_host.api.specs import HOOKS
from serfd.testing import SerfCluster
from tests.rpc import all_commands

ROOT = Path(serfd.__file__).parents[1]
MODULES = ["hooks", "testing", "aio", "tx", "client", "client.aio", "client.tx"]
BUILT_BY_SERFD = {"Agent", "Answers", "Client", "Events", "LogLines", "View"}
"""Programs get instances of these classes, but never call their constructors."""
FOR_THE_HOST = {f"serfd.hooks.Agent.{name}" for name in ("serve", "follow")}
PROTOCOLS = re.compile(r"__(a?(enter|exit|iter|next)|await|call|len|contains)__")
REQUIRES = "requires "
"""Starts the only kind of fact that may disappear, but must not appear."""
REMOVED = set()
"""What this release breaks on purpose. Each needs a step in docs/upgrading.md."""


@cache
def surface():
    """Return the facts about each subject, such as the arguments of a function."""
    found = defaultdict(set)
    for part in (names, settings, commands, served):
        for subject, *facts in part():
            found[subject].update(facts)
    return dict(found)


def users_pages():
    """Return the text of each page for users, by its path."""
    paths = ROOT / "README.md", *sorted(ROOT.glob("docs/**/*.md"))
    pages = {str(path.relative_to(ROOT)): path.read_text() for path in paths}
    for_developers = "docs/internals/", "docs/spec/"
    return {name: text for name, text in pages.items() if not name.startswith(for_developers)}


def documented(found):
    """Return a surface without the Python names that no page for users has in code or a heading.

    If a class has a section in the reference, an attribute must be named in that section.
    """
    text = "\n".join(users_pages().values())
    everywhere = words_in_code(text)
    sections = re.findall(r"^### (\w+)\n(.*?)(?=^#{1,3} )", text, re.M | re.S)
    by_class = defaultdict(set)
    for name, section in sections:
        by_class[name] |= words_in_code(section)
    by_class["Agent"] |= set(re.findall(r"\b(?:agent|Agent)\.(\w+)", text))

    def is_named(path):
        *_, owner, name = path.split(".")
        return name.startswith("__") or name in by_class.get(owner, everywhere)

    kept = {}
    for subject, facts in found.items():
        if not subject.startswith("serfd."):
            kept[subject] = facts
        elif everywhere.issuperset(subject.split(".")) and is_named(subject):
            kept[subject] = {fact for fact in facts if fact[0] != "." or is_named(subject + fact)}
    return kept


def words_in_code(text):
    code = re.findall(r"^```.*?^```|`[^`]+`|^#+ [^\n]*", text, re.M | re.S)
    return set(re.findall(r"\w+", " ".join(code)))


def names():
    for name in MODULES:
        module = import_module(f"serfd.{name}")
        for each in module.__all__:
            yield from described(f"{module.__name__}.{each}", getattr(module, each))
    # Plugins reach these through the agent. Only the methods in the reference are public.
    reference = "".join(page.read_text() for page in ROOT.glob("docs/reference/plugin-api*.md"))
    for kind in Registry, Resources:
        for name in re.findall(rf"^#+ {kind.__name__}\.(\w+)", reference, re.M):
            yield from described(f"{kind.__name__}.{name}", getattr(kind, name))
    for hook, passed in HOOKS.items():
        yield f"hook {hook}", *passed


def described(subject, value):
    yield (subject,)
    if not getattr(value, "__module__", "").startswith("serfd"):
        return
    if inspect.isroutine(value):
        yield subject, *arguments(value)
    elif isinstance(value, enum.EnumType):
        yield subject, *(f"{each.name}={each.value!r}" for each in value)
    elif isinstance(value, type) and subject.rpartition(".")[2] not in BUILT_BY_SERFD:
        yield subject, *arguments(value)
    if isinstance(value, type):
        if issubclass(value, BaseException):
            yield subject, *(f"is {base.__name__}" for base in value.__mro__[1:-2])
        for name in attributes(value):
            if f"{subject}.{name}" not in FOR_THE_HOST:
                yield subject, f".{name}"
                if inspect.isroutine(method := getattr(value, name, None)) and name[0] != "_":
                    yield f"{subject}.{name}", *arguments(method)


def attributes(kind):
    found = set()
    for base in kind.__mro__:
        if base.__module__.startswith("serfd"):
            found.update(vars(base), inspect.get_annotations(base))
            if inspect.isfunction(base.__init__):
                found.update(assigned_to_self(inspect.unwrap(base.__init__)))
    return {name for name in found if name[0] != "_" or PROTOCOLS.fullmatch(name)}


def assigned_to_self(method):
    steps = (step for step in dis.get_instructions(method) if step.opname != "EXTENDED_ARG")
    for load, step in pairwise(steps):
        # One instruction may load two variables.
        loaded = load.argval if isinstance(load.argval, tuple) else (load.argval,)
        if step.opname == "STORE_ATTR" and loaded[-1] == "self":
            yield step.argval


def arguments(function):
    if inspect.isfunction(function):
        # The client's methods pass their arguments on to the function that builds the request.
        function = inspect.getclosurevars(function).nonlocals.get("request", function)
    try:
        parameters = inspect.signature(function).parameters.values()
    except TypeError, ValueError:  # inherited from a built-in class
        return
    for place, each in enumerate(each for each in parameters if each.name != "self"):
        if each.kind in (each.VAR_POSITIONAL, each.VAR_KEYWORD):
            yield "*" if each.kind is each.VAR_POSITIONAL else "**"
            continue
        if each.kind is not each.KEYWORD_ONLY:
            yield f"{place}:{each.name}"
        if each.kind is not each.POSITIONAL_ONLY:
            yield each.name
        if each.default is each.empty:
            yield REQUIRES + each.name


def settings():
    yield from table("setting ", Config)
    yield "keys of Serf's JSON", *serf_json.KEYS
    for path in ROOT.glob("plugins/[a-z]*"):
        module = import_module(f"plugins.{path.stem}")
        kind = getattr(getattr(module, "Plugin", module), "Settings", None)
        yield from table(f"setting plugins.{path.stem}.", kind)


def table(prefix, kind):
    subject = prefix.rstrip(". ")
    if get_origin(kind) is Literal:
        yield subject, *map(repr, get_args(kind))
    elif isinstance(kind, type) and issubclass(kind, msgspec.Struct):
        for field in msgspec.structs.fields(kind):
            name = field.encode_name
            yield subject, name
            if field.required:
                yield subject, REQUIRES + name
            yield from table(f"{prefix}{name}.", field.type)
    else:
        for inner in get_args(kind):
            yield from table(prefix, inner)


def commands():
    yield "command serfd", *flags(OPTIONS)
    for name, command in command_table.COMMANDS.items():
        yield f"command serfctl {name}", *flags(command.options)
    yield "RPC", *all_commands.COMMANDS


def flags(options):
    for option in options:
        yield f"-{option.name}" if option.flag else f"-{option.name} VALUE"
        yield from (f"-{option.name} {choice}" for choice in option.choices)
        if option.many:
            yield f"-{option.name} ..."


class Bystander:
    def __init__(self, agent):
        self.agent = agent

    @hookimpl
    def start(self):
        pass


def served():
    for name, description in METRICS.items():
        yield f"metric {name}", description.kind
    with SerfCluster(1) as cluster:
        cluster.load("http", consul={})
        api = json.loads(get(cluster, "127.0.0.1:7380", "/openapi.json")[1])
        # Without a problem, its metric has no value.
        cluster.load(Bystander).agent.report_problem(NodeProblem("file", "cause", "remedy"))
        cluster.load("metrics", listen="127.0.0.1:7381")
        for path in ("/metrics", "/health", "/ready"):
            yield f"route of metrics {path}", str(get(cluster, "127.0.0.1:7381", path)[0])
        exported = get(cluster, "127.0.0.1:7381", "/metrics")[1].decode()
    for name, kind in re.findall(r"^# TYPE ((?:serf|memberlist)\S+) (\w+)", exported, re.M):
        yield f"metric {name}", kind
    for path, methods in api["paths"].items():
        for method, route in methods.items():
            options = (each["name"] for each in route.get("parameters", ()))
            yield f"route {method.upper()} {path}", *options
    for name, schema in api["components"]["schemas"].items():
        yield f"JSON {name}", *schema.get("properties", ())


def get(cluster, where, path):
    """Return the status and the body of a plugin's HTTP response."""
    client = cluster.connect(where)
    client.send(f"GET {path} HTTP/1.0\r\nHost: localhost\r\n\r\n".encode())
    cluster.run(0.1)
    head, _, body = client.received.partition(b"\r\n\r\n")
    return int(head.split()[1]), body
