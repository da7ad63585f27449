"""A file is replaced completely or not at all, and only its owner may read it."""

import errno
import os
import shlex
import subprocess
import sys
from pathlib import Path

import pytest

from serfd.system.storage.atomic_file import write_atomically


def test_the_file_has_the_new_content_and_only_its_owner_may_read_it(tmp_path: Path) -> None:
    file = tmp_path / "held"
    file.write_text("a longer content than the new one")
    file.chmod(0o644)
    write_atomically(str(file), "ünï".encode())
    assert file.read_bytes() == "ünï".encode()
    assert file.stat().st_mode & 0o777 == 0o600
    assert list(tmp_path.iterdir()) == [file]


def test_a_file_that_a_crash_left_behind_is_replaced(tmp_path: Path) -> None:
    file = tmp_path / "held"
    (tmp_path / "held.new").write_text("half of some")
    write_atomically(str(file), b"new")
    assert file.read_text() == "new"
    assert list(tmp_path.iterdir()) == [file]


def test_if_writing_fails_the_old_content_stays(tmp_path: Path) -> None:
    file = tmp_path / "held"
    write_atomically(str(file), b"old")
    (tmp_path / "held.new").mkdir()
    with pytest.raises(IsADirectoryError):
        write_atomically(str(file), b"new")
    assert file.read_text() == "old"


def test_the_mode_and_readers_of_a_file_left_behind_do_not_carry_over(
    tmp_path: Path,
) -> None:
    file, beside = tmp_path / "held", tmp_path / "held.new"
    beside.write_text("")
    beside.chmod(0o644)
    with beside.open() as reader:
        write_atomically(str(file), b"secret")
        assert reader.read() == ""
    assert file.stat().st_mode & 0o777 == 0o600


def test_a_link_left_behind_is_not_followed(tmp_path: Path) -> None:
    file, elsewhere = tmp_path / "held", tmp_path / "elsewhere"
    elsewhere.write_text("unrelated")
    (tmp_path / "held.new").symlink_to(elsewhere)
    write_atomically(str(file), b"secret")
    assert elsewhere.read_text() == "unrelated"
    assert not file.is_symlink()
    assert file.read_text() == "secret"


def test_the_file_and_then_its_directory_are_synced(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    synced: list[str] = []
    monkeypatch.setattr(os, "fsync", lambda fd: synced.append(os.readlink(f"/proc/self/fd/{fd}")))
    monkeypatch.chdir(tmp_path)
    write_atomically("held", b"new")
    assert synced == [f"{tmp_path}/held.new", str(tmp_path)]


def refuse(monkeypatch: pytest.MonkeyPatch, call: str, number: int) -> None:
    """Make this system call fail."""

    def refused(*args: object, **kwargs: object) -> None:
        raise OSError(number, os.strerror(number))

    monkeypatch.setattr(os, call, refused)


def test_a_link_to_the_file_is_kept_and_followed(tmp_path: Path) -> None:
    (tmp_path / "elsewhere").mkdir()
    real, link = tmp_path / "elsewhere" / "held", tmp_path / "link"
    real.write_text("old")
    link.symlink_to("elsewhere/held")
    write_atomically(str(link), b"new")
    assert link.is_symlink()
    assert real.read_text() == "new"
    assert sorted(path.name for path in tmp_path.rglob("*")) == ["elsewhere", "held", "link"]


@pytest.mark.parametrize("number", [errno.EBUSY, errno.EXDEV])
def test_a_file_that_cannot_be_renamed_over_is_written_in_place(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, number: int
) -> None:
    file = tmp_path / "held"
    file.write_text("a longer content than the new one")
    inode = file.stat().st_ino
    refuse(monkeypatch, "replace", number)
    write_atomically(str(file), b"new")
    assert file.read_text() == "new"
    assert file.stat().st_ino == inode
    assert list(tmp_path.iterdir()) == [file]


def test_any_other_error_is_raised_and_nothing_is_left_behind(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    file = tmp_path / "held"
    file.write_text("old")
    refuse(monkeypatch, "replace", errno.EIO)
    with pytest.raises(OSError, match=os.strerror(errno.EIO)):
        write_atomically(str(file), b"new")
    assert file.read_text() == "old"
    assert list(tmp_path.iterdir()) == [file]


def test_a_full_disk_leaves_the_old_content_and_nothing_behind(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    file = tmp_path / "held"
    file.write_text("old")
    refuse(monkeypatch, "fsync", errno.ENOSPC)
    with pytest.raises(OSError, match=os.strerror(errno.ENOSPC)):
        write_atomically(str(file), b"new")
    assert file.read_text() == "old"
    assert list(tmp_path.iterdir()) == [file]


@pytest.mark.skipif(os.geteuid() != 0, reason="mounts need root")
def test_a_file_that_is_a_mount_is_written(tmp_path: Path) -> None:
    (tmp_path / "outside").write_text("a longer content than the new one")
    inside = tmp_path / "inside"
    inside.mkdir()
    (inside / "held").touch()
    code = (
        "import sys; from serfd.system.storage.atomic_file import write_atomically; "
        "write_atomically(sys.argv[1], b'new')"
    )
    write = shlex.join([sys.executable, "-c", code, str(inside / "held")])
    mount = shlex.join(["mount", "--bind", str(tmp_path / "outside"), str(inside / "held")])
    done = subprocess.run(
        ["unshare", "-m", "sh", "-c", f"{mount} && exec {write}"],
        capture_output=True, text=True, check=False,
    )  # fmt: skip
    if "unshare" in done.stderr or "mount" in done.stderr.partition("Traceback")[0]:
        pytest.skip(done.stderr)
    assert (done.returncode, done.stderr) == (0, "")
    assert (tmp_path / "outside").read_text() == "new"
    assert [path.name for path in inside.iterdir()] == ["held"]


def test_a_file_in_a_read_only_directory_is_written(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    file = tmp_path / "held"
    file.write_text("old")
    real_open = os.open

    def read_only(path: str, flags: int, *args: int) -> int:
        if flags & os.O_CREAT:
            raise OSError(errno.EROFS, os.strerror(errno.EROFS))
        return real_open(path, flags, *args)

    monkeypatch.setattr(os, "open", read_only)
    write_atomically(str(file), b"new")
    assert file.read_text() == "new"
    with pytest.raises(OSError, match=os.strerror(errno.EROFS)):
        write_atomically(str(tmp_path / "none"), b"new")
