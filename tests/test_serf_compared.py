"""The pages that compare serfd with Serf name only what exists, and omit no RPC command."""

import re
from pathlib import Path

from serfd.features.rpc_commands import COMMANDS

ROOT = Path(__file__).parents[1]


def rows(page, heading):
    """Return the names in each cell of the table below a heading."""
    text = (ROOT / "docs" / page).read_text(encoding="utf-8").partition(f"# {heading}\n")[2]
    table = re.search(r"(?:^\|.*\n)+", text, re.MULTILINE)[0]
    return [
        [re.findall(r"`([^`]+)`", cell) for cell in re.split(r"(?<!\\)\|", line)[1:-1]]
        for line in table.splitlines()[2:]
    ]


def commands(page, heading):
    return {name for first, *_ in rows(page, heading) for name in first}


def test_each_rpc_command_is_described_as_serfs_or_as_serfds():
    serfs = commands("spec/rpc.md", "4 Commands")
    own = commands("reference/rpc.md", "Commands that Serf lacks")
    assert own == set(COMMANDS) - serfs
    assert commands("reference/serf-compared.md", "RPC") < serfs < set(COMMANDS)


def test_every_defect_names_a_test_that_exists():
    tests = {
        name
        for path in (ROOT / "tests").rglob("*.py")
        for name in re.findall(r"^ *def (test_\w+)", path.read_text(encoding="utf-8"), re.MULTILINE)
    }
    for *_, named in rows("spec/defects.md", "Defects of Serf that serfd does not share"):
        assert named
        assert set(named) <= tests
