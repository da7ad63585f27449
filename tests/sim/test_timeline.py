"""The timeline of a run, and the command `python -m serfd.sim`."""

import dataclasses
from typing import Any

import pytest

from serfd.sim.__main__ import main
from serfd.sim.process import MET, Happening
from serfd.sim.record import CheckFailed
from serfd.sim.seeded_run import Outcome, play
from serfd.sim.timeline import Timeline


def timeline(*happenings: tuple[float, str, str, str]) -> Timeline:
    return Timeline([Happening(0.0, "all", MET, ""), *(Happening(*one) for one in happenings)])


@pytest.mark.parametrize(
    ("before", "why"),
    [
        ([], "(WRONGLY)"),
        ([(0.5, "n1", "is paused", "for 3.0 s")], "(n1 is paused)"),
        ([(0.5, "n2", "is paused", "for 3.0 s")], "(n2 is paused)"),
        ([(0.1, "n1", "is paused", ""), (0.5, "n1", "goes on", "")], "(n1 is paused before)"),
        ([(0.5, "", "packets are lost", "")], "(WRONGLY)"),
        ([(0.5, "n1 n3", "are cut off", "")], "(n1 n3 are cut off)"),
        ([(0.5, "n1 n2", "are cut off", "")], "(WRONGLY)"),
        ([(0.1, "n2", "crashed", ""), (0.5, "n2", "starts again", "")], "(WRONGLY)"),
        ([(0.5, "n3", "is paused", "")], "(WRONGLY)"),
        ([(0.1, "n1", "crashed", ""), (0.5, "n1", "starts again", "")], "(n1 crashed before)"),
        (
            [(0.1, "n1", "is paused", ""), (0.5, "n1", "raises its incarnation", "2")],
            "(n1 is paused)",
        ),
    ],
)
def test_an_accusation_without_a_reason_is_wrong(
    before: list[tuple[float, str, str, str]], why: str
) -> None:
    read = timeline(*before, (1.0, "n2", "suspects", "n1"))
    assert read.lines[-1][1].endswith(why)
    assert read.wrong == ({"suspicion": 1} if why == "(WRONGLY)" else {})


def test_a_healthy_node_that_repeats_an_excused_accusation_is_wrong() -> None:
    excused = (0.5, "n2", "is deaf", ""), (1.0, "n2", "member-failed", "n1")
    assert timeline(*excused).wrong == {}
    assert timeline(*excused, (1.1, "n3", "member-failed", "n1")).wrong == {"failure": 1}


# The command


@pytest.mark.slow
def test_the_command_prints_the_timeline_of_one_run_and_succeeds(
    capsys: pytest.CaptureFixture[str],
) -> None:
    assert main(["--nodes", "5", "--seed", "2", "--seconds", "20"]) == 0
    printed = capsys.readouterr().out
    for part in ("all list all", "packets", "node-seconds in", "suspicion:", "all checks hold"):
        assert part in printed


@pytest.mark.slow
def test_the_command_prints_a_line_for_each_of_many_seeds(
    capsys: pytest.CaptureFixture[str],
) -> None:
    assert main(["--nodes", "4", "--seeds", "4-6", "--seconds", "15"]) == 0
    lines = capsys.readouterr().out.splitlines()
    assert [line.split(":")[0] for line in lines[:3]] == ["seed 4", "seed 5", "seed 6"]
    assert lines[-1].startswith("3 seeds, 0 failed")


@pytest.mark.slow
def test_a_failing_seed_prints_the_command_that_repeats_it_with_the_faults_that_it_needs(
    monkeypatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    culprit = play(1, nodes=3, seconds=15).faults[1]

    def failing(*args: Any, **options: Any) -> Outcome:
        outcome = play(*args, **options)
        failure = CheckFailed("n1 is wrong") if culprit in outcome.faults else None
        return dataclasses.replace(outcome, failure=failure)

    monkeypatch.setattr("serfd.sim.__main__.play", failing)
    arguments = ["--nodes", "3", "--seconds", "15", "--loss", "0.1", "--profile", "local"]
    again = "python -m serfd.sim --nodes 3 --seed 1 --seconds 15 --loss 0.1 --profile local"
    assert main([*arguments, "--seeds", "1"]) == 1
    assert capsys.readouterr().out.splitlines()[:2] == [
        "seed 1 FAILED: n1 is wrong",
        f"  again: {again} --only 1",
    ]
    assert main([*arguments, "--seed", "1"]) == 1
    assert capsys.readouterr().out.splitlines()[-2:] == [
        "FAILED: n1 is wrong",
        f"again: {again} --log",
    ]


@pytest.mark.parametrize(
    "arguments",
    [
        ["--seeds", "x"],
        ["--seeds", "9-3"],
        ["--nodes", "1"],
        ["--nodes", "x"],
        ["--seconds", "-1"],
        ["--seconds", "long"],
        ["--loss", "0.9"],
        ["--loss", "x"],
        ["--seed", "1", "--seeds", "2"],
        ["--profile", "moon"],
        ["--seed", "1", "--only", "first"],
    ],
)
def test_invalid_options_are_refused(
    arguments: list[str], capsys: pytest.CaptureFixture[str]
) -> None:
    with pytest.raises(SystemExit) as ended:
        main(arguments)
    assert ended.value.code == 2
    assert "python -m serfd.sim: error:" in capsys.readouterr().err


def test_a_scenario_runs_with_the_seed_0(capsys: pytest.CaptureFixture[str]) -> None:
    main(["--scenario", "leave", "--seed", "0"])
    assert capsys.readouterr().out.startswith("seed 0")


def test_the_command_runs_a_scenario(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["--scenario", "leave", "--seed", "1"]) == 0
    assert capsys.readouterr().out.endswith("leave: 0 missed the goal\n")
