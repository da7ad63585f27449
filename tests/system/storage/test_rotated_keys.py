"""The keys that take the place of encrypt_key."""

import sys
from hashlib import sha256

import pytest
from twisted.internet.task import Clock

from serfd.base.errors import ConfigError
from serfd.system.storage.keyring_file import ROTATED_KEYS, RotatedKeys
from tests.threads import threads_on, wait_for

A, B, C = (bytes([number]) * 16 for number in range(3))


@pytest.fixture
def clock():
    return Clock()


@pytest.fixture
def start(tmp_path, clock):
    def start(configured):
        file = RotatedKeys(str(tmp_path / "state"), configured, threads_on(clock), clock)
        file.record_edit()
        clock.advance(0)
        return file

    return start


@pytest.fixture
def rotate(start, clock):
    """Starts with the key A, and saves other keys."""

    def rotate(*keys):
        assert wait_for(clock, start(A).save(keys)) is None

    return rotate


def test_rotated_keys_survive_restarts_until_the_setting_is_edited(start, rotate, tmp_path):
    rotate(B)
    assert (tmp_path / "state" / ROTATED_KEYS).stat().st_mode & 0o777 == 0o600
    assert [start(key).keys for key in (A, A, C, A)] == [[B], [B], [C], [A]]


def test_keys_that_an_edit_replaces_are_logged_as_replaced_and_never_copied(
    start, rotate, tmp_path, caplog
):
    rotate(B)
    start(C)
    assert "encrypt_key was edited, and replaces the keys" in caplog.text
    assert [path.name for path in (tmp_path / "state").iterdir()] == [ROTATED_KEYS]


def test_an_edit_in_the_middle_of_a_rotation_keeps_the_old_key(start, rotate):
    rotate(A, B)
    assert start(B).keys == start(B).keys == [B, A]


@pytest.mark.parametrize(("old", "new"), [("}", ""), ('"version":1', '"version":2')])
def test_an_unreadable_file_is_named_and_kept(start, rotate, tmp_path, old, new):
    rotate(B)
    file = tmp_path / "state" / ROTATED_KEYS
    file.write_text(damaged := file.read_text().replace(old, new))
    with pytest.raises(ConfigError, match=ROTATED_KEYS):
        start(A)
    assert file.read_text() == damaged


def test_the_digest_is_made_without_hashlib(rotate, tmp_path, monkeypatch):
    monkeypatch.setitem(sys.modules, "hashlib", None)
    rotate(B)
    assert sha256(A).hexdigest() in (tmp_path / "state" / ROTATED_KEYS).read_text()
