"""The error about a job's `timezone` names the package that the machine lacks."""

import sys
import zoneinfo
from pathlib import Path

import pytest

from plugins.runner.jobs import Job

NEW_YORK = "America/New_York"
SOURCE = f"# version 2026f\nZ {NEW_YORK} -4:56:2 - LMT 1883 N 18 17u\nL {NEW_YORK} US/Eastern\n"


@pytest.fixture
def install(tmp_path, monkeypatch):
    """Leave the machine without time zones; return a function that adds New York's by a name."""
    files = (Path(folder, NEW_YORK) for folder in zoneinfo.TZPATH)
    rules = next(file for file in files if file.exists()).read_bytes()

    def install(name):
        (tmp_path / name).parent.mkdir()
        (tmp_path / name).write_bytes(rules)

    monkeypatch.setitem(sys.modules, "tzdata", None)  # PyPI's package
    original = zoneinfo.TZPATH
    zoneinfo.reset_tzpath([tmp_path])
    zoneinfo.ZoneInfo.clear_cache()
    yield install
    zoneinfo.reset_tzpath(original)
    zoneinfo.ZoneInfo.clear_cache()


@pytest.fixture
def debian_13(install, tmp_path):
    """Its package tzdata lists the old names, but has no files for them."""
    install(NEW_YORK)
    (tmp_path / "tzdata.zi").write_text(SOURCE)


def first_noon(timezone):
    """Return the hour in UTC of the first noon of 1970 there."""
    return Job(command=("a",), cron="0 12 * * *", timezone=timezone).next_time(0) / 3600


@pytest.mark.usefixtures("debian_13")
def test_an_old_name_needs_tzdata_legacy_or_its_current_name(install):
    with pytest.raises(ValueError, match=f"'US/Eastern' .* write '{NEW_YORK}', .* tzdata-legacy"):
        first_noon("US/Eastern")
    assert first_noon(NEW_YORK) == 17
    install("US/Eastern")
    assert first_noon("US/Eastern") == 17


@pytest.mark.usefixtures("debian_13")
@pytest.mark.parametrize("name", ["America/New_Yrok", "US/Estern", "America", "../x", ""])
def test_a_mistyped_name_blames_no_package(name):
    with pytest.raises(ValueError, match=r"this machine; expected a name like 'Europe/Berlin'$"):
        first_noon(name)


@pytest.mark.usefixtures("install")
def test_without_tzdata_only_utc_works():
    assert first_noon("UTC") == 12
    with pytest.raises(ValueError, match=r"this machine; install the package tzdata$"):
        first_noon(NEW_YORK)
