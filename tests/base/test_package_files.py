"""Files beside the code, in a source checkout and in an installed wheel."""

import tomllib
from pathlib import Path

import pytest

from serfd.base import package_files

ROOT = Path(__file__).parents[2]


@pytest.fixture
def wheel(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The package's files, laid out as pyproject.toml does in a wheel."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())
    included = project["tool"]["hatch"]["build"]["targets"]["wheel"]["force-include"]
    package = tmp_path / "serfd"
    for source, target in included.items():
        path = tmp_path / target
        path.parent.mkdir(parents=True, exist_ok=True)
        path.symlink_to(ROOT / source)
    monkeypatch.setattr(package_files, "_PACKAGE", str(package))
    return package


def test_all_files_are_found_in_a_source_checkout() -> None:
    assert (Path(package_files.bundled_plugins()) / "script" / "__init__.py").is_file()
    assert package_files.example_config() == (ROOT / "conf" / "serfd.toml").read_text()
    assert "ExecStart=/opt/bin/serfd " in package_files.units("/opt/bin/serfd")["serfd.service"]


def test_the_unit_escapes_the_path_of_the_program():
    unit = package_files.units("/opt/my env/100%/serfd")["serfd.service"]
    assert 'ExecStart="/opt/my env/100%%/serfd" --' in unit


def test_all_files_are_found_in_an_installed_wheel(wheel: Path) -> None:
    assert package_files.bundled_plugins() == str(wheel / "bundled_plugins")
    assert package_files.example_config() == (ROOT / "conf" / "serfd.toml").read_text()
    units = package_files.units("/my env/serfd", ["/my env/python", "start.py"])
    assert units.keys() == {path.name for path in (ROOT / "packaging/systemd").iterdir()}
    assert '    "/my env/serfctl" maint -enable' in units["serfd-drain.service"]
    assert (wheel / "packaged/templates/haproxy.cfg.j2").is_file()
    for path in wheel.rglob("*"):
        assert path.exists(), f"pyproject.toml includes {path.name}, which does not exist"
