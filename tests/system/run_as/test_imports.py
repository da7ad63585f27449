"""Rule 7 of the border: the code that runs as root is a short list."""

import re
import shlex
import sys
import venv
from pathlib import Path

import pytest

from serfd.base import package_files

pytestmark = pytest.mark.slow

ALWAYS = """
    base base.denials base.digests base.errors base.text base.user_files
    config config.durations config.files config.joined_list config.outside config.serf_json
    config.toml config.unknown_keys
    system system.handlers system.handlers.file_commands system.handlers.handler
    system.handlers.job_command system.handlers.script_event system.handlers.script_files
    system.handlers.table system.handlers.written
    system.permissions system.permissions.shell_words
    system.run_as system.run_as.accounts system.run_as.launcher system.run_as.orders
    system.run_as.paths system.run_as.program system.run_as.reading system.run_as.refusal
    system.run_as.requests system.run_as.root_config system.run_as.slots system.run_as.stand_in
    system.run_as.descendants system.run_as.escaping system.run_as.known_keys
    system.run_as.programs_in system.run_as.relay
    system.storage system.storage.other_writers
    system.subprocesses system.subprocesses.command system.subprocesses.proc_stat
    system.subprocesses.shebang
"""
FOR_PATTERNS = "protocol protocol.serf protocol.serf.patterns"
FOR_FILES = "config.declared_types config.outside_reading config.outside_types"


def imported(border, request):
    """Return serfd's modules and the libraries that the launcher imports for a request."""
    border.launcher = [border.launcher[0], "-v", *border.launcher[1:]]
    border.output(request)
    names = set(re.findall(r"(?m)^import '([\w.]+)'", border.log()))
    own = {name.removeprefix("serfd.") for name in names if name.startswith("serfd.")}
    tops = {name.partition(".")[0] for name in names if not name.endswith("__mypyc")}
    assert "site" not in tops
    return own, tops - sys.stdlib_module_names - {"serfd"}


def test_a_script_needs_only_the_listed_modules_and_the_parser(border):
    assert imported(border, border.script("true")) == (set(ALWAYS.split()), {"tomli"})


def test_a_pattern_adds_its_engine(border):
    request = border.job(["true", "{a}"], more='arguments.a = "(a|b)+"', a="ab")
    assert imported(border, request) == ({*ALWAYS.split(), *FOR_PATTERNS.split()}, {"tomli", "re2"})


def test_a_value_from_a_file_adds_its_conversion(border):
    limit = border.write("limit", "5s")
    request = border.script("true", more=f'[from_file]\nplugins.a.timeout = "{limit}"')
    own, libraries = imported(border, request)
    assert own == {*ALWAYS.split(), *FOR_FILES.split()}
    assert libraries <= {"tomli", "msgspec", "typing_extensions"}


def test_neither_a_pth_file_nor_a_variable_adds_code(border, monkeypatch):
    code = f"import os; os.mkdir('{border.folder}/ran')"
    venv.create(border.folder / "venv", symlinks=True)
    (packages,) = border.folder.glob("venv/lib/*/site-packages")
    (packages / "added.pth").write_text(code)
    (border.state / "json.py").write_text(code)
    monkeypatch.setenv("PYTHONPATH", str(border.state))
    border.launcher = [border.folder / "venv/bin/python", *border.launcher[1:]]
    assert border.output(border.script("id -un")) == "root\n"
    assert not (border.folder / "ran").exists()


def test_the_packages_unit_starts_the_launcher_as_the_others_do(launcher):
    def words(unit):
        return shlex.split(re.search(r"(?m)^ExecStart=(.*\\\n.*)", unit)[1].replace("\\\n", ""))

    rest = ["serfd", "/run/serfd-run-as.lock", "/etc/serfd"]
    installed = package_files.units("/opt/a/bin/serfd", launcher)["serfd-run-as@.service"]
    assert words(installed) == [*launcher, *rest]
    source = Path(__file__).parents[3]
    packaged = words((source / "packaging/systemd/serfd-run-as@.service").read_text())
    assert packaged[1:5] + packaged[7:] == launcher[1:5] + rest
    assert (source / Path(packaged[5]).relative_to(packaged[6])).is_file()
