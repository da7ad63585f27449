"""`serfctl plugin install`, with the real pip and local wheels. scripts/test-deb has the rest."""

import json
import shutil
import sys

import pytest

from serfd.base import installation
from serfd.ctl.added_packages import Generation, changing
from serfd.ctl.commands import packages
from serfd.ctl.invocation import CommandFailure
from serfd.ctl.pip import Pip
from tests.ctl.wheels import PLATFORM, greeting, wheel

pytestmark = pytest.mark.long


@pytest.fixture
def added(tmp_path, monkeypatch):
    """This environment as if it were the Debian package's; returns the current generation."""
    (tmp_path / "etc").mkdir()
    (tmp_path / "etc/serfd.toml").write_text('bind = "127.0.0.1"')
    monkeypatch.setattr(installation, "_DEBIAN_PREFIX", sys.prefix)
    monkeypatch.setattr(installation, "ADDED_PACKAGES", str(tmp_path / "added"))
    monkeypatch.setattr(packages, "CONFIG_DIR", str(tmp_path / "etc"))
    monkeypatch.setattr(packages, "STATE_DIR", str(tmp_path))
    monkeypatch.setattr(packages, "_BOOTED_BY_SYSTEMD", str(tmp_path / "none"))
    monkeypatch.setenv("PIP_CONFIG_FILE", "/dev/null")
    monkeypatch.setenv("PIP_NO_INDEX", "1")
    monkeypatch.setenv("PIP_FIND_LINKS", str(tmp_path / "index"))
    return Generation(tmp_path / "added/current")


def install(*sources):
    return packages.change_packages("install", [str(each) for each in sources])


def test_an_upgrade_leaves_no_old_code_and_serfds_libraries_alone(added, tmp_path):
    said = install(greeting(tmp_path / "index", "1", "hello"))
    assert "Add [plugins.greeting]" in said
    assert "old code" not in said
    assert added.versions() == {"serfd-greeting": "1", "greeting-words": "1"}
    greeting(tmp_path / "index", "2", "welcome")
    said = install("serfd-greeting")
    assert "Installed greeting-words 2 in place of 1" in said
    assert "keeps the old code until you restart it" in said
    assert not list((tmp_path / "added").rglob("*-1*"))
    packages.change_packages("remove", ["Serfd_Greeting"])
    assert not list(added.site.iterdir())


def test_other_code_with_the_same_version_replaces_the_old(added, tmp_path):
    install(wheel(tmp_path, "mine", "1", {"mine": "", "gone": ""}))
    assert "old code" in install(wheel(tmp_path, "mine", "1", {"mine": "NEW = 1"}))
    assert {it.name: it.read_text() for it in added.site.glob("*.py")} == {"mine.py": "NEW = 1"}


def test_a_change_that_fails_changes_nothing(added, tmp_path, monkeypatch):
    install(wheel(tmp_path, "mine", "1", {"mine": ""}))
    with pytest.raises(
        CommandFailure, match=r"(?s)h11<0\.9.*serfd's own libraries.*Nothing was changed"
    ):
        install(wheel(tmp_path, "mine", "2", {"mine": ""}, needs=["h11<0.9"]))
    with pytest.raises(CommandFailure, match="serfd already has h11"):
        install(wheel(tmp_path, "h11", "99", {"h11": ""}))
    with pytest.raises(CommandFailure, match="these were: mine"):
        packages.change_packages("remove", ["h11"])
    results = iter([packages._Checked(True, {"a"}, ""), packages._Checked(True, {"a", "b"}, "b!")])
    monkeypatch.setattr(packages, "_check", lambda: next(results))
    with pytest.raises(CommandFailure, match="--check would fail:\nb!"):
        install(wheel(tmp_path, "mine", "3", {"mine": ""}))
    assert added.versions() == {"mine": "1"}
    assert sorted(it.name for it in (tmp_path / "added").iterdir()) == ["1", "current", "lock"]


def test_a_rebuild_keeps_versions_and_extras_without_the_original_files(added, tmp_path):
    library = wheel(tmp_path / "index", "library", "1", {"library": ""})
    mine = wheel(tmp_path, "mine", "1", {"mine": ""}, needs=['library; extra == "more"'])
    install(f"{mine}[more]")
    mine.unlink()
    library.unlink()
    assert not installation.are_added_packages_outdated()
    (added.folder / installation.BUILT_FOR).write_text("cpython-310\n")
    assert installation.are_added_packages_outdated()
    packages.change_packages("rebuild", [])
    assert added.versions() == {"mine": "1", "library": "1"}
    assert not installation.are_added_packages_outdated()


def test_a_rebuild_fetches_a_wheel_again_that_was_compiled_for_another_python(added, tmp_path):
    wheel(tmp_path / "index", "fast", "1", {"fast": ""})
    install("fast")
    record, old = added.folder / "requested.json", "fast-1-cp39-cp39-linux_x86_64.whl"
    stored = json.loads(record.read_text())
    (added.wheels / stored["packages"]["fast"]["wheel"]).rename(added.wheels / old)
    stored["packages"]["fast"] |= {"wheel": old, "later": 1}
    record.write_text(json.dumps(stored))
    packages.change_packages("rebuild", [])
    assert [it.name for it in added.wheels.iterdir()] == ["fast-1-py3-none-any.whl"]
    assert added.requested()["fast"]["later"] == 1


def test_a_rebuild_keeps_a_wheel_that_is_for_several_abis(added, tmp_path):
    fast = wheel(tmp_path, "fast", "1", {"fast": ""}, tag=f"cp315-abi3.abi3t-{PLATFORM}")
    install(fast)
    fast.unlink()
    packages.change_packages("rebuild", [])
    assert added.versions() == {"fast": "1"}


def test_another_installation_is_told_its_own_command():
    with pytest.raises(CommandFailure, match=r"for the Debian package.* install httpx"):
        install("httpx")


@pytest.mark.parametrize(
    ("record", "error"),
    [('{"version": 1', "is damaged"), ('{"version": 2}', "a later release")],
)
def test_packages_whose_record_cannot_be_read_stay_as_they_are(added, record, error):
    generation = added.folder.with_name("1")
    generation.mkdir(parents=True)
    (generation / "requested.json").write_text(record)
    added.folder.symlink_to("1")
    with pytest.raises(CommandFailure, match=f"{error}.*\nNothing was changed"):
        packages.change_packages("rebuild", [])
    assert (added.folder / "requested.json").read_text() == record


def test_a_library_that_is_named_by_its_url_comes_from_there(added, tmp_path):
    wheel(tmp_path / "index", "library", "1", {"library": "ORIGIN = 'index'"})
    private = wheel(tmp_path / "private", "library", "1", {"library": "ORIGIN = 'url'"})
    install(wheel(tmp_path, "mine", "1", {"mine": ""}, needs=[f"library @ {private.as_uri()}"]))
    assert (added.site / "library.py").read_text() == "ORIGIN = 'url'"


def test_a_first_installation_that_is_interrupted_during_its_check_is_undone(
    added, tmp_path, monkeypatch
):
    def check():
        if added.versions():
            raise KeyboardInterrupt
        return packages._Checked(True, set(), "")

    monkeypatch.setattr(packages, "_check", check)
    with pytest.raises(KeyboardInterrupt):
        install(wheel(tmp_path, "mine", "1", {"mine": ""}))
    assert [it.name for it in (tmp_path / "added").iterdir()] == ["lock"]


def test_a_library_that_serfd_now_brings_along_can_still_be_asked_for(added, tmp_path):
    wheel(tmp_path / "index", "jeepney", "99", {"jeepney": ""})
    assert "Installed mine 1" in install("jeepney", wheel(tmp_path, "mine", "1", {"mine": ""}))
    assert added.versions() == {"mine": "1"}
    with pytest.raises(CommandFailure, match="serfd already has jeepney"):
        install("jeepney>=99")


def test_a_requested_library_that_serfd_has_returns_after_a_downgrade_and_can_be_removed(
    added, tmp_path
):
    wheel(tmp_path / "index", "jeepney", "99", {"jeepney": ""})
    install("jeepney")
    root = added.folder.parent
    older = Pip(root)
    del older.own["jeepney"]
    with changing(root, older) as change:
        change.rebuild(change.old.requested())
        change.activate(change.new)
    assert added.versions() == {"jeepney": "99"}
    packages.change_packages("rebuild", [])
    assert added.versions() == {}
    packages.change_packages("remove", ["jeepney"])
    assert added.requested() == {}
    assert not list(added.wheels.iterdir())


def test_the_extras_of_a_library_that_serfd_has_are_installed_and_kept(
    added, tmp_path, monkeypatch
):
    own = wheel(tmp_path / "index", "own", "1", {"own": ""}, needs=['library; extra == "more"'])
    wheel(tmp_path / "index", "library", "1", {"library": ""})
    install("own[more]")
    shutil.unpack_archive(own, tmp_path / "upgraded", "zip")
    monkeypatch.syspath_prepend(tmp_path / "upgraded")
    packages.change_packages("rebuild", [])
    assert added.versions() == {"library": "1"}
    assert "No version has changed" in install("own[more]")


def test_a_package_that_has_lost_its_metadata_is_ignored(added, tmp_path, monkeypatch):
    (tmp_path / "own/half_removed-1.dist-info").mkdir(parents=True)
    monkeypatch.syspath_prepend(tmp_path / "own")
    own = Pip(added.folder.parent).own
    assert "twisted" in own
    assert "half-removed" not in own
