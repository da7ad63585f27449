"""The copy of Python in the Debian package, made from the Python that runs the tests."""

import json
import os
import shutil
import subprocess
import sys
import sysconfig
from pathlib import Path

import pytest

from scripts.extend_sbom import extend
from scripts.packaged_python import list_parts

pytestmark = [pytest.mark.slow, pytest.mark.interop("patchelf", "readelf")]

SOURCE = Path(__file__).parents[1]
PROGRAMS = SOURCE / "scripts/packaged_python"
PREFIX = "/usr/lib/serfd/lib/cpython"
NAME = f"python{sysconfig.get_python_version()}"


def run(python, *arguments):
    command = [python, "-IB", *arguments]
    return subprocess.run(command, env={"PATH": "/usr/bin"}, capture_output=True, text=True)


@pytest.fixture(scope="module")
def copy(tmp_path_factory):
    if sys.base_prefix == "/usr":
        pytest.skip("the package does not copy a distribution's Python")
    root = tmp_path_factory.mktemp("root")
    made = run(sys.executable, PROGRAMS / "make_copy.py", root, PREFIX)
    assert made.returncode == 0, made.stderr
    return root / PREFIX.lstrip("/")


@pytest.fixture
def spare(copy, tmp_path):
    """A second copy, from which a test may remove files."""
    return shutil.copytree(copy, tmp_path / "spare", copy_function=os.link)


def test_the_copy_has_the_hosts_paths_and_none_of_the_builders(copy):
    shown = run(
        copy / "bin" / NAME,
        "-c",
        "import ssl, sysconfig, zoneinfo; "
        "print(zoneinfo.TZPATH, ssl.get_default_verify_paths(), sysconfig.get_config_vars())",
    ).stdout
    assert shown.startswith("('/usr/share/zoneinfo',) ")
    assert "capath='/etc/ssl/certs'" in shown or "capath='/usr/lib/ssl/certs'" in shown
    assert f"{sys.base_prefix}/" not in shown


def test_the_sbom_gets_each_part_and_each_part_has_its_license(copy, tmp_path):
    sbom = tmp_path / "sbom.json"
    sbom.write_text('{"components": [{"name": "twisted"}]}')
    extend(sbom, copy / "components.json")
    twisted, python, pip, *libraries = json.loads(sbom.read_text())["components"]
    assert (twisted["name"], pip["name"]) == ("twisted", "pip")
    assert python["purl"] == f"pkg:generic/python@{sys.version.split()[0]}"
    names = {part["name"] for part in (python, *libraries)}
    assert names == {file.stem for file in (copy / "licenses").iterdir()}
    assert "openssl" in names or not any(copy.glob("lib/libssl*"))


def test_each_known_library_has_a_license_text():
    texts = {file.stem for file in (SOURCE / "packaging/python-licenses").iterdir()}
    assert texts == {"python", *(library.name for library in list_parts.LIBRARIES)}


@pytest.mark.parametrize(
    ("missing", "cause"),
    [
        ("lib/python3*/ssl.py", "cannot import ssl: No module named 'ssl'"),
        ("lib/python3*/ensurepip/_bundled/*.whl", "ensurepip has no wheel of pip"),
    ],
)
def test_a_python_that_lacks_a_part_is_refused_with_the_cause(spare, tmp_path, missing, cause):
    [file] = spare.glob(missing)
    file.unlink()
    made = run(spare / "bin" / NAME, PROGRAMS / "make_copy.py", tmp_path / "root", PREFIX)
    assert made.returncode == 1
    assert made.stderr.startswith(f"The Python in {spare} cannot be packaged: ")
    assert cause in made.stderr


def test_a_library_without_a_license_text_is_refused(spare):
    (spare / "lib/libgdbm.so.6").touch()
    listed = run(spare / "bin" / NAME, PROGRAMS / "list_parts.py", sys.base_prefix)
    assert listed.returncode == 1
    assert listed.stderr.startswith("it needs libgdbm.so.6, whose license is not in")
