"""docs/serf-compatibility.md lists exactly the RPC commands, options and settings that exist."""

import re
from collections.abc import Iterable
from pathlib import Path

import pytest

from serfd.config import serf_json as serf_config
from serfd.config.settings import Config, GossipConfig, MdnsConfig, TlsFiles
from serfd.daemon.main import OPTIONS
from serfd.rpc.commands import COMMANDS

ROOT = Path(__file__).parents[1]
PAGE = ROOT / "docs" / "serf-compatibility.md"
TEXT = PAGE.read_text(encoding="utf-8")

TABLES = {"gossip": GossipConfig, "mdns": MdnsConfig, "rpc_tls": TlsFiles}
"""The settings that are tables of settings."""

_CELLS = re.compile(r"(?<!\\)\|")
_CODE = re.compile(r"`([^`]+)`")


def rows(heading: str) -> list[list[str]]:
    """Return the cells of the tables below a heading, without the header rows."""
    (section,) = re.findall(rf"^## {heading}\n(.*?)(?=^## |\Z)", TEXT, re.DOTALL | re.MULTILINE)
    found = []
    for table in re.findall(r"(?:^\|.*\n)+", section, re.MULTILINE):
        lines = [_CELLS.split(line)[1:-1] for line in table.splitlines()]
        assert set("".join(lines[1])) == {"-"}
        found += lines[2:]
    return [[cell.strip() for cell in row] for row in found]


def names(cells: Iterable[str]) -> set[str]:
    """Return everything in the cells that is formatted as code."""
    return {name for cell in cells for name in _CODE.findall(cell)}


def test_every_row_has_a_cell_for_each_column() -> None:
    tables = re.findall(r"(?:^\|.*\n)+", TEXT, re.MULTILINE)
    assert tables
    for table in tables:
        lines = table.splitlines()
        wrong = [line for line in lines if len(_CELLS.split(line)) != len(_CELLS.split(lines[0]))]
        assert wrong == []


def test_the_rows_about_rpc_match_its_commands() -> None:
    assert names(first for first, *_ in rows("RPC")) == set(COMMANDS)


def test_the_rows_about_the_agent_match_the_options_of_serfd() -> None:
    found = names(first for first, *_ in rows("The agent"))
    assert {name for name in found if name.startswith("-")} == {f"-{o.name}" for o in OPTIONS}


def test_the_rows_about_the_agent_match_its_settings() -> None:
    found = names(first for first, *_ in rows("The agent"))
    settings = {*Config.__struct_fields__, *serf_config.KEYS} - TABLES.keys()
    for table, kind in TABLES.items():
        settings.update(f"{table}.{key}" for key in kind.__struct_fields__)
    assert {name for name in found if not name.startswith("-")} == settings


def test_every_defect_names_a_test_that_exists() -> None:
    tests = {
        name
        for path in (ROOT / "tests").rglob("*.py")
        for name in re.findall(r"^ *def (test_\w+)", path.read_text(encoding="utf-8"), re.MULTILINE)
    }
    for defect, *_, shown_by in rows("Defects of Serf that serfd does not share"):
        assert names([shown_by]), defect
        assert names([shown_by]) <= tests, defect


@pytest.mark.parametrize("page", ["README.md", "docs/migrating-from-serf.md"])
def test_other_pages_link_to_the_comparison(page: str) -> None:
    assert "serf-compared.md)" in (ROOT / page).read_text(encoding="utf-8")
