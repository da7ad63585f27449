"""The requirements in pyproject.toml, and their versions in the lock file."""

import re
import tomllib
from pathlib import Path

from packaging.requirements import Requirement

ROOT = Path(__file__).parents[1]
PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
LOCK = (ROOT / "packaging" / "requirements.txt").read_text()


def requirements():
    """Return the requirements of serfd, and of the extras that users install."""
    lines = [*PROJECT["dependencies"]]
    for name, extra in PROJECT["optional-dependencies"].items():
        if name != "dev":
            lines += extra
    return [Requirement(line) for line in lines]


def test_every_requirement_of_serfd_and_its_extras_has_a_lowest_version():
    for requirement in requirements():
        assert ">=" in {each.operator for each in requirement.specifier}, requirement


def test_the_lock_file_has_every_requirement_in_a_version_that_is_allowed():
    locked = dict(re.findall(r"^([a-z0-9-]+)==([0-9.]+)", LOCK, flags=re.MULTILINE))
    for requirement in requirements():
        assert locked[requirement.name] in requirement.specifier, f"{requirement}: make lock"


def test_every_version_in_the_lock_file_has_a_hash():
    entries = re.split(r"^(?=[a-z])", LOCK, flags=re.MULTILINE)[1:]
    assert entries
    assert all("--hash=sha256:" in entry for entry in entries)
