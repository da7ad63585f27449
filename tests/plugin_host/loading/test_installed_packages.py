"""The quick look for entry points must never overlook one."""

import sys
import zipfile
from types import SimpleNamespace

import pytest

from serfd.plugin_host.loading.installed_packages import may_have_entry_points


@pytest.fixture(autouse=True)
def only_tmp_path(tmp_path, monkeypatch):
    monkeypatch.setattr(sys, "path", [str(tmp_path / "missing"), str(tmp_path)])


@pytest.mark.parametrize("folder", ["a-1.dist-info", "a.egg-info", "EGG-INFO"])
def test_only_the_group_counts(tmp_path, folder):
    (tmp_path / folder).mkdir()
    assert not may_have_entry_points("serfd.plugins")
    (tmp_path / folder / "entry_points.txt").write_text("[serfd.plugins]\na = a:Plugin\n")
    assert may_have_entry_points("serfd.plugins")
    assert not may_have_entry_points("console_scripts")


def test_an_archive_may_have_any(tmp_path):
    zipfile.ZipFile(tmp_path / "missing", "w").close()
    assert may_have_entry_points("serfd.plugins")


def test_another_finder_of_packages_may_have_any(monkeypatch):
    finder = SimpleNamespace(find_spec=lambda *_: None, find_distributions=list)
    monkeypatch.setattr(sys, "meta_path", [*sys.meta_path, finder])
    assert may_have_entry_points("serfd.plugins")
