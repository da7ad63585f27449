"""The keyring on disk: replaced completely or not at all, and only its owner may read it."""

import base64
import json
import logging
from pathlib import Path

import pytest
from twisted.internet.defer import Deferred
from twisted.internet.task import Clock

from serfd.base.errors import ConfigError
from serfd.base.user_files import SIZE_MAX
from serfd.system.storage.disk_deadline import WRITE_TIME_MAX
from serfd.system.storage.keyring_file import RETRY_AFTER, KeyringFile, RotatedKeys, load_keyring
from tests.threads import threads_on, wait_for

A, B = bytes(16), bytes(range(32))


def save(file: str, keys: tuple[bytes, ...]) -> str | None:
    clock = Clock()
    return wait_for(clock, KeyringFile(file, threads_on(clock), clock).save(keys))


def test_saved_keys_are_loaded_and_only_the_owner_may_read_the_file(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    file = tmp_path / "keyring.json"
    assert save(str(file), (B, A)) is None
    caplog.set_level(logging.INFO, logger="serfd.agent")
    assert load_keyring(str(file)) == [B, A]
    assert caplog.messages == [f"Restored keyring with 2 keys from {file}"]
    assert file.stat().st_mode & 0o777 == 0o600
    assert json.loads(file.read_text())[0] == base64.b64encode(B).decode()
    assert list(tmp_path.iterdir()) == [file]


def test_line_ends_in_the_file_and_in_its_keys_are_ignored(tmp_path: Path) -> None:
    file = tmp_path / "keyring.json"
    keys = [base64.b64encode(key).decode() for key in (A, B)]
    file.write_bytes(f'[\r\n"{keys[0]}\\r\\n",\r\n"\\n{keys[1]}"]\r\n'.encode())
    assert load_keyring(str(file)) == [A, B]


def test_saving_removes_the_permissions_of_other_users(tmp_path: Path) -> None:
    file = tmp_path / "keyring.json"
    file.write_text("[]")
    file.chmod(0o644)
    save(str(file), (A,))
    assert file.stat().st_mode & 0o777 == 0o600


def test_an_error_of_writing_is_reported_and_the_old_file_stays(tmp_path: Path) -> None:
    file = tmp_path / "keyring.json"
    save(str(file), (A,))
    (tmp_path / "keyring.json.new").mkdir()
    assert save(str(file), (B,)).startswith("cannot write the keyring file: Is a directory; ")
    assert load_keyring(str(file)) == [A]


def test_an_unwritable_state_dir_is_named_with_the_remedy(tmp_path: Path) -> None:
    (tmp_path / "rotated-keys.json.new").mkdir()
    clock = Clock()
    file = RotatedKeys(str(tmp_path), A, threads_on(clock), clock)
    error = wait_for(clock, file.save((A, B)))
    assert "cannot write rotated-keys.json in state_dir: Is a directory" in error
    assert "make state_dir writable" in error


def test_after_an_error_the_newest_keys_are_written_as_soon_as_possible(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO, logger="serfd.agent")
    clock = Clock()
    path = tmp_path / "keyring.json"
    file = KeyringFile(str(path), threads_on(clock), clock)
    (tmp_path / "keyring.json.new").mkdir()
    wait_for(clock, file.save((A,)))
    clock.advance(RETRY_AFTER)
    wait_for(clock, file.save((A, B)))
    (tmp_path / "keyring.json.new").rmdir()
    clock.advance(RETRY_AFTER)
    assert clock.getDelayedCalls() == []
    assert caplog.messages == [
        f"Failed to write the keys to {path}, trying again every 30 s; a restart before that "
        "would bring back the old keys: Is a directory",
        f"{path} is written again",
    ]
    assert load_keyring(str(path)) == [A, B]


def test_no_change_is_confirmed_before_it_is_on_disk_and_none_waits_for_a_disk_that_hangs(tmp_path):
    path, clock, writes, answers = str(tmp_path / "keyring.json"), Clock(), [], []

    def in_thread(function, *args):
        writes.append(Deferred().addCallback(lambda _: function(*args)))
        return writes[-1]

    file = KeyringFile(path, in_thread, clock)
    for keys in (A,), (A, B), (B, A):
        file.save(keys).addCallback(answers.append)
    assert answers == []
    writes.pop().callback(None)
    assert (answers, load_keyring(path)) == ([None], [A])
    clock.advance(WRITE_TIME_MAX)
    file.save((B,)).addCallback(answers.append)
    assert ["has not answered for 5 s" in each for each in answers[1:]] == [True] * 3
    assert (len(writes), bool(file.problem.current)) == (1, True)
    stopped = file.stop()
    while writes:
        assert not stopped.called
        writes.pop().callback(None)
    assert (stopped.result, load_keyring(path), file.problem.current) == ("", [B], None)


@pytest.mark.parametrize(
    ("content", "why"),
    [
        ("", "keyring_file .*: it is empty"),
        ("{}", "expected a JSON list of base64 keys"),
        ("[]", "at least one"),
        ('["AAAAAAAAAAAAAAAAAAAAAA==", "!!"]', "key 2 is not base64"),
        ('["AAAA"]', "holds 3 bytes, expected 16, 24 or 32"),
        ("[1]", "is not base64|holds"),
        ("[" * 100_000, "keyring_file .*: (maximum recursion depth|Stack overflow)"),
        (" " * (SIZE_MAX + 1), f"longer than {SIZE_MAX} bytes"),
        ("ü", "keyring_file .*: Expecting value"),
    ],
    ids=lambda value: value[:30],
)
def test_an_invalid_keyring_is_rejected(tmp_path: Path, content: str, why: str) -> None:
    file = tmp_path / "keyring.json"
    file.write_text(content)
    with pytest.raises(ConfigError, match=why):
        load_keyring(str(file))


def test_the_error_names_a_missing_file(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match=r"nokeys\.json: No such file or directory"):
        load_keyring(str(tmp_path / "nokeys.json"))


def test_a_file_with_more_keys_than_a_keyring_holds_is_refused(tmp_path: Path) -> None:
    file = str(tmp_path / "keyring.json")
    keys = tuple(number.to_bytes(32) for number in range(65))
    save(file, keys[:64])
    assert len(load_keyring(file)) == 64
    save(file, keys)
    with pytest.raises(ConfigError, match="it has 65 keys, but a keyring holds at most 64"):
        load_keyring(file)
