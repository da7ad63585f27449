"""The broken protocols of `make mutants`: each can still be made, and two of them are caught."""

from pathlib import Path

import pytest

from scripts.mutants import Mutant, catch, mutants
from scripts.mutate import ROOT, Tree

MUTANTS = {mutant.name: mutant for mutant in mutants()}


@pytest.mark.parametrize("name", MUTANTS)
def test_the_code_that_a_mutant_changes_occurs_once(name: str) -> None:
    mutant = MUTANTS[name]
    compile(mutant.source(), mutant.module, "exec")


def test_the_tests_that_mutants_name_exist() -> None:
    for named in {mutant.test for mutant in MUTANTS.values() if mutant.test}:
        file, name = named.split("::")
        assert f"def {name}(" in (ROOT / file).read_text(), named


def test_a_mutant_whose_code_has_changed_is_an_error() -> None:
    module = Path("serfd/protocol/gossip/prober.py")
    with pytest.raises(
        ValueError, match=r"'no such code' occurs 0 times in serfd/protocol/gossip/prober"
    ):
        Mutant("old", "a rule", module, "no such code", "").source()


@pytest.mark.slow
def test_a_scripted_run_catches_broken_protocols_and_passes_without_them(tmp_path: Path) -> None:
    tree = Tree(tmp_path / "tree")
    runs = {"scripted run": ("--scenario", "scripted-run", "--seeds", "1")}
    caught = catch(tree, MUTANTS["sends-no-nacks"], runs)
    assert caught is not None
    assert "doubts its own health" in caught
    caught = catch(tree, MUTANTS["events-emitted-twice"], runs)
    assert caught is not None
    assert "a second time" in caught
    same = Mutant(
        "same",
        "none",
        Path("serfd/sim/scripted_run.py"),
        "class ScriptedRun:",
        "class ScriptedRun: ",
    )
    assert catch(tree, same, runs) is None
