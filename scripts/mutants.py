"""Break rules of the protocol, one at a time, and see whether the simulator notices.

    python -m scripts.mutants [NAME ...]

mutants.toml and sweep_mutants.toml list the rules. Each is broken in a copy of the tree, in which
simulated clusters run until a check fails. Each rule of delivery_mutants.toml names its test
instead. A mutant that survives is a rule that no check sees.
"""

import argparse
import os
import re
import subprocess
import sys
import tempfile
import textwrap
import tomllib
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from scripts.mutate import ROOT, Tree, Trees

LIST = ROOT / "scripts" / "mutants.toml"
RUNS = {
    "scripted run": ("--scenario", "scripted-run", "--seeds", "20"),
    "random faults": ("--seeds", "180"),
}
"""The simulated clusters in which a mutant may hide: arguments of `python -m serfd.sim`."""
SWEEP_LIST = LIST.with_name("sweep_mutants.toml")
"""The rules for plugins, which only the sweep can see."""
DELIVERY_LIST = LIST.with_name("delivery_mutants.toml")
"""The rules for the path of an event through the plugin host."""
SWEEP_SEEDS = 1000
REGRESSIONS = Path("tests/sweep/regressions")
WHY_MAX = 150
"""Characters shown of the fault that a check has found."""
TIME_MAX = 1200.0
"""Seconds for either; a mutant that takes longer is caught, too."""


@dataclass(frozen=True, slots=True)
class Mutant:
    """A protocol with one broken rule."""

    name: str
    rule: str
    """The rule, after its place in docs/spec."""
    module: Path
    """Relative to the root of the tree."""
    old: str
    new: str
    complaint: str = ""
    """For a rule of the sweep: a word of the complaint that must catch it."""
    seed: int = 1
    """The seed at which the sweep begins: one that has caught it before."""
    regression: str = ""
    """The name of a plan in tests/sweep/regressions that must catch it, instead of a seed."""
    test: str = ""
    """The test that must catch it, as pytest names it, instead of seeds."""
    listed_in: Path = LIST

    def source(self) -> bytes:
        """Return the changed module. Raises ValueError unless `old` occurs once in it."""
        source = (ROOT / self.module).read_text()
        count = source.count(self.old)
        if count != 1:
            raise ValueError(
                f"{self.name}: {self.old.strip()!r} occurs {count} times in {self.module}, "
                f"expected once: adapt {self.listed_in.relative_to(ROOT)}"
            )
        return source.replace(self.old, self.new).encode()


def mutants() -> list[Mutant]:
    """Read the lists."""
    return [
        Mutant(name, **{**entry, "module": Path(entry["module"])}, listed_in=file)
        for file in (LIST, SWEEP_LIST, DELIVERY_LIST)
        for name, entry in tomllib.loads(file.read_text()).items()
    ]


def catch(tree: Tree, mutant: Mutant, runs: Mapping[str, Sequence[str]] = RUNS) -> str | None:
    """Return where and how a mutant was caught, or None if it survived."""
    if mutant.test:
        return _catch_in_test(tree, mutant)
    if mutant.regression:
        return _catch_in_regression(tree, mutant)
    if mutant.complaint:
        return _catch_in_sweep(tree, mutant)
    with tree.changed(mutant.module, mutant.source()):
        for name, arguments in runs.items():
            try:
                done = tree.run("serfd.sim", "--until-failure", *arguments, limit=TIME_MAX)
            except subprocess.TimeoutExpired:
                return f"{name}: no end after {TIME_MAX:g} s"
            if done.returncode == 0:
                continue
            passed = len(re.findall(r"^seed \d+:", done.stdout, re.MULTILINE))
            fault = re.search(r"^seed \d+ FAILED: (.*?)(; at [\d.]+ s of .*)?$", done.stdout, re.M)
            if fault is None and tree.run("serfd.sim", "--help").returncode != 0:
                raise SystemExit(f"the simulator does not start\n{done.stdout}")
            why = fault[1] if fault else done.stdout.strip().rpartition("\n")[2]
            return f"{name} {passed + 1}: {textwrap.shorten(why, WHY_MAX)}"
    return None


def _catch_in_test(tree: Tree, mutant: Mutant) -> str | None:
    with tree.changed(mutant.module, mutant.source()):
        done = tree.run("pytest", "-x", "--tb=line", mutant.test)
    if done.returncode > 1:  # 1 means that a test has failed
        raise SystemExit(f"{mutant.name}: its test does not run\n{done.stdout}")
    fault = re.search(r"^FAILED \S+::(\S+)", done.stdout, re.M)
    return None if fault is None else fault[1]


def _catch_in_regression(tree: Tree, mutant: Mutant) -> str | None:
    """Only the stored seed counts, because the tests play no other."""
    plan = REGRESSIONS / f"{mutant.regression}.toml"
    seed = tomllib.loads((ROOT / plan).read_text())["seed"]
    sweep = "tests.sweep", "--jobs=1", f"--about={mutant.complaint}", f"--plan={plan}"
    with tree.changed(mutant.module, mutant.source()):
        output = tree.run(*sweep, f"--seeds={seed}-{seed}").stdout
    fault = re.search(r"^seed \d+ FAILED: ([^;\n]*)", output, re.M)
    return None if fault is None else f"{plan.name}: {fault[1]}"


def _catch_in_sweep(tree: Tree, mutant: Mutant) -> str | None:
    """Only a seed that passes with the rule and fails without it counts."""
    sweep = "tests.sweep", "--until-failure", "--jobs=1", f"--about={mutant.complaint}"
    first, last = mutant.seed, mutant.seed + SWEEP_SEEDS
    while first <= last:
        with tree.changed(mutant.module, mutant.source()):
            output = tree.run(*sweep, f"--seeds={first}-{last}").stdout
        if (fault := re.search(r"^seed (\d+) FAILED: ([^;\n]*)", output, re.M)) is None:
            break
        if tree.run(*sweep, f"--seeds={fault[1]}-{fault[1]}").returncode == 0:
            return f"sweep {fault[1]}: {fault[2]}"
        first = int(fault[1]) + 1
    return None


def main() -> int:
    """Run as the command line says; the exit status is 1 if a mutant survives."""
    listed = {mutant.name: mutant for mutant in mutants()}
    parser = argparse.ArgumentParser(description="Break rules of the protocol in the simulator.")
    parser.add_argument("names", nargs="*", metavar="NAME", help="only these mutants")
    parser.add_argument("--jobs", type=int, default=os.cpu_count(), help="how many at a time")
    options = parser.parse_args()
    if unknown := [name for name in options.names if name not in listed]:
        parser.error(f"no mutant is called {unknown[0]}; there are: {', '.join(listed)}")
    chosen = [listed[name] for name in options.names or listed]
    for mutant in chosen:
        mutant.source()

    def survives(tree: Tree, mutant: Mutant) -> bool:
        caught = catch(tree, mutant)
        print(f"{mutant.name}: {caught or f'SURVIVED ({mutant.rule})'}", flush=True)
        return caught is None

    with tempfile.TemporaryDirectory(prefix="mutants-") as folder:
        survivors = sum(Trees(Path(folder), options.jobs).map(survives, chosen))
    print(f"{survivors} of {len(chosen)} survived")
    return 1 if survivors else 0


if __name__ == "__main__":
    sys.exit(main())
