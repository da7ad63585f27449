"""`serfd --install-units`. tests/systemd runs it under a real systemd."""

import os
import sys

import pytest

from serfd.base import package_files
from serfd.base.errors import EXIT_CANNOT, EXIT_CONFIG, EXIT_DONE
from serfd.daemon import install_units, packaged_unit
from serfd.daemon.main import main

PROGRAM = "/opt/a/bin/serfd"
LAUNCHER = ["/opt/a/bin/python", "start.py"]
UNITS = package_files.units(PROGRAM, LAUNCHER)
WRITERS_OF = install_units.OtherWriters.of


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    monkeypatch.setattr(install_units, "UNIT_DIR", tmp_path)
    monkeypatch.setattr(packaged_unit, "_SYSTEMD_DIR", str(tmp_path / "missing"))
    monkeypatch.setattr(sys, "argv", [PROGRAM, "--install-units"])
    monkeypatch.setattr(install_units, "launcher_command", lambda: LAUNCHER)
    monkeypatch.setattr(install_units.OtherWriters, "of", lambda *_, **__: "")
    return tmp_path


def test_all_units_are_installed_for_everybody_to_read(folder, capsys):
    umask = os.umask(0o077)
    try:
        assert main() == EXIT_DONE
    finally:
        os.umask(umask)
    assert {path.name: path.read_text() for path in folder.iterdir()} == UNITS
    assert {path.stat().st_mode & 0o777 for path in folder.iterdir()} == {0o644}
    assert capsys.readouterr().out.count(": installed\n") == len(UNITS)


def test_a_renewal_keeps_the_previous_text_and_a_second_call_changes_nothing(folder, capsys):
    (folder / "serfd.service").write_text("# edited")
    assert main() == EXIT_DONE
    assert "serfd.service: renewed; serfd.service.old has" in capsys.readouterr().out
    assert main() == EXIT_DONE
    assert capsys.readouterr().out.count(": is up to date\n") == len(UNITS)
    assert (folder / "serfd.service").read_text() == UNITS["serfd.service"]
    assert (folder / "serfd.service.old").read_text() == "# edited"


def test_an_installation_that_others_can_change_gets_no_launcher(folder, monkeypatch, capsys):
    monkeypatch.setattr(install_units.OtherWriters, "of", lambda *_, **__: "/opt/a is ada's")
    assert main() == EXIT_DONE
    assert "units for run_as are left out, because /opt/a is ada's" in capsys.readouterr().err
    assert {path.name for path in folder.iterdir()} == package_files.units(PROGRAM).keys()


@pytest.mark.parametrize("name", ["lib/tomli/__init__.py", "pyvenv.cfg"])
def test_the_libraries_and_the_environment_are_checked(folder, monkeypatch, capsys, name):
    def of(self, path, **how):
        return WRITERS_OF(self, path, **how) if path.startswith(str(folder)) else ""

    (folder / "lib/tomli").mkdir(parents=True)
    (folder / name).touch(0o644)
    monkeypatch.setattr(install_units.OtherWriters, "of", of)
    monkeypatch.setattr(install_units, "library_folders", lambda: [str(folder / "lib")])
    monkeypatch.setattr(sys, "prefix", str(folder))
    assert install_units.safe_launcher() == LAUNCHER
    (folder / name).chmod(0o666)
    assert install_units.safe_launcher() == []
    assert f"{name} is writable by others" in capsys.readouterr().err


def test_an_earlier_launcher_is_removed_once_others_can_change_it(folder, monkeypatch):
    assert main() == EXIT_DONE
    calls = []
    monkeypatch.setattr(install_units.OtherWriters, "of", lambda *_, **__: "/opt/a is ada's")
    monkeypatch.setattr(install_units, "has_systemd", lambda: True)
    monkeypatch.setattr(
        install_units.subprocess, "call", lambda words, **_: calls.append(words) or 0
    )
    assert main() == EXIT_DONE
    assert {path.suffix for path in folder.glob("serfd-run-as*")} == {".old"}
    assert [words[1] for words in calls if "serfd-run-as.socket" in words] == ["stop"]


def test_a_masked_unit_stays_masked(folder, capsys):
    (folder / "serfd-drain.service").symlink_to(os.devnull)
    assert main() == EXIT_DONE
    assert (folder / "serfd-drain.service").is_symlink()
    assert "serfd-drain.service: stays masked" in capsys.readouterr().out


def test_the_debian_packages_units_are_not_hidden(folder, monkeypatch, capsys):
    monkeypatch.setattr(sys, "prefix", "/usr/lib/serfd")
    assert main() == EXIT_CANNOT
    assert "the Debian package has its own units" in capsys.readouterr().err
    assert not list(folder.iterdir())


def test_a_directory_that_cannot_be_written_is_named(folder, monkeypatch, capsys):
    monkeypatch.setattr(install_units, "UNIT_DIR", folder / "missing")
    assert main() == EXIT_CANNOT
    assert f"cannot install the units in {folder}/missing: No such file" in capsys.readouterr().err


def test_an_option_that_the_units_would_ignore_is_refused(folder):
    assert main(["--install-units", "--config", "mine.toml"]) == EXIT_CONFIG
    assert not list(folder.iterdir())
