"""What no tool checks: the example configuration is complete, and documentation and code agree."""

import ast
import re
import tomllib
from collections import defaultdict
from collections.abc import Iterator
from itertools import pairwise
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import msgspec
import pytest

import serfd
from serfd.base.metrics import Metrics
from serfd.config import settings as config_settings
from serfd.config.durations import decode_duration
from serfd.config.load import load
from serfd.config.settings import Config, GossipConfig, MdnsConfig, TlsFiles
from serfd.plugin_host import loader

ROOT = Path(__file__).parents[1]
EXAMPLE = ROOT / "conf" / "serfd.toml"
PLUGIN_FILES = sorted(path.relative_to(ROOT / "plugins") for path in ROOT.glob("plugins/**/*.py"))
PAGES = sorted(
    [
        *ROOT.glob("*.md"),
        *ROOT.glob("client/*.md"),
        *ROOT.glob("docs/**/*.md"),
        *ROOT.glob("tests/**/*.md"),
    ]
)

# In the example these are not at their default, so that it works on every machine.
NOT_DEFAULT = {"bind"}

_SETTING = re.compile(r"#?([a-z0-9_]+) = ")
_COMMENTED_OUT = re.compile(r"^#(?=[a-z0-9_]+ = )", re.MULTILINE)


def project_files() -> Iterator[Path]:
    """Return every file of the project, but none that tools make."""
    made = {"__pycache__", "build", "dist", "htmlcov"}
    for top in ROOT.iterdir():
        if top.name in made or (top.name.startswith(".") and top.name not in {".ci", ".gitignore"}):
            continue
        for path in [top] if top.is_file() else top.rglob("*"):
            if path.is_file() and not made.intersection(path.relative_to(ROOT).parts):
                yield path


# conf/serfd.toml


def uncommented() -> str:
    """Return the example with all its default settings switched on."""
    lines = EXAMPLE.read_text(encoding="utf-8").splitlines()
    at_default = [line for line in lines if line.partition(" = ")[0] not in NOT_DEFAULT]
    return _COMMENTED_OUT.sub("", "\n".join(at_default))


def comments() -> dict[str, str]:
    """Return the comment above each setting and table of the example, on one line."""
    found: dict[str, str] = {}
    table, paragraph = "", ""
    for line in EXAMPLE.read_text(encoding="utf-8").splitlines():
        if line.startswith("# "):
            paragraph += line[1:]
        elif setting := _SETTING.match(line):
            found.setdefault(f"{table}{setting[1]}", paragraph.strip())
        elif line.startswith("["):
            found[line.strip("[]")] = paragraph.strip()
            table = line.strip("[]") + "."
        else:
            paragraph = ""
    return found


def docstrings(settings: type) -> dict[str, str]:
    """Return the docstring of each attribute of a class in config/settings.py, on one line."""
    module = ast.parse(Path(config_settings.__file__).read_text(encoding="utf-8"))
    body = next(
        node.body
        for node in module.body
        if isinstance(node, ast.ClassDef) and node.name == settings.__name__
    )
    return {
        attribute.target.id: " ".join(text.value.value.split())
        for attribute, text in pairwise(body)
        if isinstance(attribute, ast.AnnAssign)
        and isinstance(attribute.target, ast.Name)
        and isinstance(text, ast.Expr)
        and isinstance(text.value, ast.Constant)
        and isinstance(text.value.value, str)
    }


def test_the_example_with_every_setting_switched_on_is_the_default(tmp_path: Path) -> None:
    path = tmp_path / "serfd.toml"
    path.write_text(uncommented(), encoding="utf-8")
    assert load([path]) == Config()


def test_the_example_differs_from_the_default_only_in_the_bind_address() -> None:
    changed = {"bind": "127.0.0.1:7946"}
    assert changed.keys() == NOT_DEFAULT
    assert load([EXAMPLE]) == msgspec.structs.replace(Config(), **changed)


def test_the_example_names_every_setting() -> None:
    table = tomllib.loads(uncommented()) | dict.fromkeys(NOT_DEFAULT)
    assert table.keys() == set(Config.__struct_fields__) - {"plugins"}
    assert table["gossip"].keys() == set(GossipConfig.__struct_fields__)


@pytest.mark.parametrize(
    ("settings", "prefix"),
    [
        (Config, ""),
        (GossipConfig, "gossip."),
        (MdnsConfig, "mdns."),
        (TlsFiles, "rpc_tls."),
    ],
    ids=["Config", "[gossip]", "[mdns]", "[rpc_tls]"],
)
def test_the_example_describes_each_setting_as_the_code_does(settings: type, prefix: str) -> None:
    said, meant = comments(), docstrings(settings)
    fields = set(settings.__struct_fields__)  # type: ignore[attr-defined]
    assert meant.keys() == fields
    for name in sorted(fields - {"plugins"}):
        assert said[prefix + name].startswith(meant[name]), name


def test_the_example_shows_the_script_plugin_with_all_its_settings() -> None:
    lines = EXAMPLE.read_text(encoding="utf-8").splitlines()
    start = lines.index("#   [plugins.script]")
    shown = tomllib.loads("\n".join(line.removeprefix("#") for line in lines[start:]))
    table = shown["plugins"]["script"]
    node: Any = SimpleNamespace(metrics=Metrics(), log_suffix="", _layer=None)
    made = loader.Loader(Config(plugins={"script": table}), node).load()
    settings = type(made[0].plugin).Settings  # type: ignore[attr-defined]
    assert table.keys() == set(settings.__struct_fields__)
    read = msgspec.convert(table, settings, dec_hook=decode_duration)
    default = settings()
    assert msgspec.structs.replace(read, handlers=default.handlers) == default


# The code


def test_every_package_has_tests() -> None:
    packages = {path.parent.name for path in ROOT.glob("serfd/*/__init__.py")}
    assert "protocol" in packages
    assert packages <= {
        path.relative_to(ROOT).parts[1] for path in ROOT.glob("tests/*/**/test_*.py")
    }


@pytest.mark.parametrize("path", PLUGIN_FILES, ids=str)
def test_a_plugin_imports_only_the_hooks_of_serfd(path: Path) -> None:
    imported: set[str] = set()
    for node in ast.walk(ast.parse((ROOT / "plugins" / path).read_text(encoding="utf-8"))):
        if isinstance(node, ast.Import):
            imported.update(alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            assert node.level < len(path.parts), "a relative import leaves the plugin"
            if node.level == 0:
                imported.add(node.module)
    ours = {name for name in imported if name.split(".")[0] in ("serfd", "plugins")}
    assert ours <= {"serfd.hooks", "serfd.hooks._bundled"}
    assert not imported & {other.stem for other in ROOT.glob("plugins/*.py")}


# The documentation

SPEC_REFERENCE = re.compile(
    r"\bspec/(gossip|serf|rpc|agent|cli)\b((?:(?: |, | and | to |-|; )\d+(?:\.\d+)*\b(?!%| s\b))*)"
)


def test_every_reference_to_the_specification_names_a_section_that_exists() -> None:
    sections = {
        page.stem: set(re.findall(r"^#+ (\d+(?:\.\d+)*)", page.read_text(), re.MULTILINE))
        for page in ROOT.glob("docs/spec/*.md")
    }
    found = 0
    for path in project_files():
        if path.suffix not in {".py", ".toml", ".md"}:
            continue
        for reference in SPEC_REFERENCE.finditer(path.read_text(encoding="utf-8")):
            for number in re.findall(r"\d+(?:\.\d+)*", reference[2]):
                assert number in sections[reference[1]], f"{path.relative_to(ROOT)}: {reference[0]}"
                found += 1
    assert found > 100


def the_map() -> str:
    pages = "ARCHITECTURE.md", "docs/internals/finding-code.md", "docs/internals/building-blocks.md"
    return "\n".join((ROOT / page).read_text(encoding="utf-8") for page in pages)


def test_the_map_names_only_files_classes_and_methods_that_exist() -> None:
    page = the_map()
    words: set[str] = set()
    homes = defaultdict(list)
    """The modules that define a class, by its name."""
    for path in *(ROOT / "serfd").rglob("*.py"), *(ROOT / "plugins").rglob("*.py"):
        module = path.read_text(encoding="utf-8")
        words.update(re.findall(r"\w+", module))
        for kind in re.findall(r"^class (\w+)", module, re.MULTILINE):
            homes[kind].append(module)
    found = 0
    for name in re.findall(r"`([A-Za-z_./]+)`", page):
        if re.fullmatch(r"[a-z_/]+/|[a-z_/]+\.(?:py|md|toml)", name):
            assert (ROOT / name).exists() or (ROOT / "serfd" / name).exists(), name
            found += 1
        elif parts := re.fullmatch(r"([A-Z]\w*[a-z]\w*)(?:\.(\w+))?", name):
            kind, method = parts.groups()
            assert kind in homes, f"{name}: there is no such class"
            definition = re.compile(rf" def {method}[(\[]")
            assert not method or any(map(definition.search, homes[kind])), name
            found += 1
        elif re.fullmatch(r"[a-z]+_[a-z_]+", name):
            assert name in words, f"{name}: not in the code"
    assert found > 100


def test_the_map_gives_the_path_of_a_class_whose_name_another_class_has_too() -> None:
    page = the_map()
    homes = defaultdict(list)
    for path in *(ROOT / "serfd").rglob("*.py"), *(ROOT / "plugins").rglob("*.py"):
        for kind in re.findall(r"^class (\w+)", path.read_text(encoding="utf-8"), re.MULTILINE):
            homes[kind].append(f"`{path.relative_to(ROOT)}`".replace("`serfd/", "`"))
    ambiguous = [
        kind
        for passage in re.split(r"\n\n|\n(?=\|)", page)  # a paragraph, or a row of a table
        for kind in re.findall(r"`([A-Z]\w+)[`.]", passage)
        if len(homes[kind]) > 1 and not any(home in passage for home in homes[kind])
    ]
    assert ambiguous == []


def test_every_guarantee_names_a_test_that_exists() -> None:
    paths = ROOT / "docs/concepts/guarantees.md", ROOT / "docs/spec/guarantees.md"
    page = "".join(path.read_text(encoding="utf-8") for path in paths)
    table = tomllib.loads((ROOT / "tests/guarantees.toml").read_text(encoding="utf-8"))
    # Each row of a table with two columns is a promise.
    promises = "".join(re.findall(r"^\|---\|---\|\n((?:\|.*\n)+)", page, re.MULTILINE))
    assert sorted(re.findall(r"^\| (.*?) \|", promises, re.MULTILINE)) == sorted(table["rows"])
    for promise, tests in (table["rows"] | table["prose"]).items():
        assert tests, promise
        for test in tests:
            path, name = test.split("::test_")
            assert f"\ndef test_{name}(" in (ROOT / path).read_text(encoding="utf-8"), test


def test_the_changelog_has_an_entry_for_this_version() -> None:
    changelog = (ROOT / "CHANGELOG.md").read_text(encoding="utf-8")
    assert f"\n## [{serfd.__version__}]" in changelog


def test_only_further_cases_of_a_test_are_left_out_of_ci() -> None:
    """`make ci` skips the mark `series`, except in the REGRESSIONS of tests/stages.mk."""
    stages = (ROOT / "tests/stages.mk").read_text()
    run_anyway = re.search(r"^REGRESSIONS = (.*)", stages, re.M)[1].split()
    whole = re.compile(r"^\s*(@|pytestmark = .*)pytest\.mark\.series", re.M)
    marked = [it for it in ROOT.glob("tests/**/*.py") if whole.search(it.read_text())]
    names = [str(each.relative_to(ROOT)) for each in marked]
    assert [each for each in names if not each.startswith(tuple(run_anyway))] == []


def test_no_file_imports_from_a_test_file() -> None:
    """What several files use belongs in a support module that is named for its subject."""
    imports = re.compile(r"^ *(?:from|import) (?:tests\b|\.)[\w., ]*(?:\([^)]*)?", re.MULTILINE)
    found = [
        f"{path.relative_to(ROOT)}: {statement}"
        for path in project_files()
        if path.suffix == ".py"
        for statement in imports.findall(path.read_text(encoding="utf-8"))
        if re.search(r"\btest_", statement)
    ]
    assert found == []


def test_no_test_lets_twisted_call_a_function_in_place_of_a_thread() -> None:
    """`execute` answers within the call that starts it; use `threads_on` of tests/threads.py."""
    imported = r"from twisted\.internet\.defer import (?:[\w, ]*|\([^)]*)\bexecute\b"
    uses = re.compile(rf"{imported}|\bdefer\.execute\b")
    found = [
        str(path.relative_to(ROOT))
        for path in sorted(ROOT.glob("tests/**/*.py"))
        if uses.search(path.read_text(encoding="utf-8"))
    ]
    assert found == []


def test_no_file_names_a_path_of_a_developers_machine() -> None:
    folders = [rb"/(?:root|Users|home/[\w.-]+)/"]
    if len(ROOT.parents) > 1:  # examples use short paths such as /app, where a checkout may be too
        folders.append(re.escape(bytes(ROOT)) + rb"(?![\w-])")
    machine = re.compile(b"|".join(folders))
    found = [
        f"{path.relative_to(ROOT)}: {hit[0].decode()}"
        for path in project_files()
        for hit in machine.finditer(path.read_bytes())
    ]
    assert found == []


def anchors(page: Path) -> set[str]:
    """Return the anchors of a page, as web pages of repositories form them from headings."""
    text = re.sub(r"^```.*?^```", "", page.read_text(encoding="utf-8"), flags=re.DOTALL | re.M)
    headings = re.findall(r"^#+ (.*)", text, re.MULTILINE)
    return {re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-") for heading in headings}


@pytest.mark.parametrize("page", PAGES, ids=[str(page.relative_to(ROOT)) for page in PAGES])
def test_links_to_files_and_headings_lead_somewhere(page: Path) -> None:
    for target in re.findall(r"\]\(([^)\s]+)\)", page.read_text(encoding="utf-8")):
        if re.match(r"[a-z]+:", target):
            continue
        name, _, anchor = target.partition("#")
        path = page.parent / name if name else page
        assert path.exists(), f"{target}: there is no such file"
        if anchor and path.suffix == ".md":
            assert anchor in anchors(path), f"{target}: there is no such heading"


@pytest.mark.parametrize("page", ["plugins/script.md", "guides/plugins.md", "guides/recipes.md"])
def test_the_pages_on_writing_handlers_link_to_the_template_plugin(page: str) -> None:
    text = (ROOT / "docs" / page).read_text(encoding="utf-8")
    assert re.search(r"\]\((\.\./plugins/)?template\.md[#)]", text)
