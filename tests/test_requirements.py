"""The requirements in pyproject.toml: each has a lowest version, which `make lowest` tests."""

import re
import runpy
import shutil
import subprocess
import tomllib
from pathlib import Path
from typing import Any

import pytest

ROOT = Path(__file__).parents[1]
PROJECT: dict[str, Any] = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))
constraints = runpy.run_path(str(ROOT / "scripts" / "lowest.py"))["constraints"]

# Later than the last version with the fault.
WITHOUT_FAULT = {
    "cryptography": (48, 0, 1),  # wheels with a vulnerable OpenSSL
    "jinja2": (3, 1, 6),  # ways out of the sandbox
    "msgpack": (1, 2, 1),  # what invalid input allocated was never freed
    "pyopenssl": (26, 1),  # CVE-2026-40475
    "twisted": (26, 4),  # CVE-2026-42304
}


def lowest() -> dict[str, tuple[int, ...]]:
    pairs = (line.split("==") for line in constraints(PROJECT["project"]))
    return {name: tuple(map(int, version.split("."))) for name, version in pairs}


def test_every_requirement_of_serfd_and_its_extras_has_a_lowest_version():
    extras = PROJECT["project"]["optional-dependencies"]
    required = [*PROJECT["project"]["dependencies"]]
    required += [line for name in extras if name != "dev" for line in extras[name]]
    assert len(lowest()) == len(required)


@pytest.mark.parametrize(("name", "version"), WITHOUT_FAULT.items())
def test_no_version_with_a_known_fault_is_allowed(name: str, version: tuple[int, ...]):
    assert lowest()[name] >= version


def test_a_requirement_without_a_lowest_version_is_an_error():
    with pytest.raises(ValueError, match="no lowest version: tomli<3"):
        constraints({"dependencies": ["tomli<3"], "optional-dependencies": {}})


def test_the_lock_file_has_every_requirement_in_a_version_that_is_allowed():
    lines = (ROOT / "packaging" / "requirements.txt").read_text(encoding="utf-8").splitlines()
    found = (re.match(r"([a-z0-9-]+)==([0-9.]+)", line) for line in lines)
    locked = {m[1]: tuple(int(part) for part in m[2].split(".")) for m in found if m}
    for name, version in lowest().items():
        assert locked[name] >= version, f"{name}: make lock"


def test_every_version_in_the_lock_file_has_a_hash():
    text = (ROOT / "packaging" / "requirements.txt").read_text(encoding="utf-8")
    entries = re.split(r"^(?=[a-z])", text, flags=re.MULTILINE)[1:]
    assert entries
    assert all("--hash=sha256:" in entry for entry in entries)


@pytest.mark.skipif(not shutil.which("patch"), reason="needs the program patch")
def test_the_patch_for_the_libraries_of_debian_still_applies():
    patch = ROOT / "packaging" / "debian-libraries" / "older-libraries.patch"
    command = ["patch", "--dry-run", "--force", "--strip=1", "--fuzz=0", f"--input={patch}"]
    subprocess.run(command, cwd=ROOT, check=True)
