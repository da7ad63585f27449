"""The tags on disk: written byte for byte like a real agent's, and read like one."""

from pathlib import Path

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from serfd.base.errors import ConfigError
from serfd.base.user_files import SIZE_MAX
from serfd.system.storage.tags_file import encode_tags_file, load_tags

# What a real agent (0.9.4) wrote when it got these tags on its command line.
TAGS = {
    "a": '<b>&\b\f\n\t\r"\\/\x01\x7f', "ünï": "é \u2028\udcff", "Z": "1", "_": "2", "10": "",
    "9": "x",
}  # fmt: skip
WRITTEN = (
    b'{\n  "10": "",\n  "9": "x",\n  "Z": "1",\n  "_": "2",\n'
    b'  "a": "\\u003cb\\u003e\\u0026\\u0008\\u000c\\n\\t\\r\\"\\\\/\\u0001\x7f",\n'
    b'  "\xc3\xbcn\xc3\xaf": "\xc3\xa9 \\u2028\\ufffd"\n}'
)


@pytest.mark.parametrize(("tags", "written"), [(TAGS, WRITTEN), ({}, b"{}")])
def test_tags_are_written_as_a_real_agent_writes_them(tags: dict[str, str], written: bytes) -> None:
    assert encode_tags_file(tags) == written


TEXT = st.text()  # without surrogates, which a UTF-8 file cannot contain


@settings(suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(st.dictionaries(TEXT, TEXT))
def test_saved_tags_are_loaded(tmp_path: Path, tags: dict[str, str]) -> None:
    (file := tmp_path / "tags.json").write_bytes(encode_tags_file(tags))
    assert load_tags(str(file)) == tags


@pytest.mark.parametrize(
    ("content", "tags"),
    [
        (b"null", {}),
        (b" {} \n", {}),
        (b'{"a": null}', {"a": ""}),
        (b'{"a": "1", "a": "2"}', {"a": "2"}),
        (b'{"a": "\xff", "\\ud800": "\\ud83d\\ude00"}', {"a": "\ufffd", "\ufffd": "😀"}),
    ],
)
def test_files_are_read_as_by_a_real_agent(
    tmp_path: Path, content: bytes, tags: dict[str, str]
) -> None:
    file = tmp_path / "tags.json"
    file.write_bytes(content)
    assert load_tags(str(file)) == tags


def test_without_a_file_there_are_no_tags(tmp_path: Path) -> None:
    assert load_tags(str(tmp_path / "tags.json")) == {}


@pytest.mark.parametrize(
    ("content", "why"),
    [
        (b'{"a": "1"} x', "Failed to decode tags file: Extra data"),
        (b'["a"]', "Failed to decode tags file: expected a JSON object of strings"),
        (b'{"a": 1}', "Failed to decode tags file: expected a string for the tag 'a'"),
        (b'{"%s": 1}' % (b"x" * 999), f"expected a string for the tag '{'x' * 60}'$"),
        (b"[" * 100_000, "Failed to decode tags file: "),
        (b" " * (SIZE_MAX + 1), f"longer than {SIZE_MAX} bytes"),
    ],
    ids=lambda value: str(value)[:30],
)
def test_the_error_names_an_invalid_file(tmp_path: Path, content: bytes, why: str) -> None:
    file = tmp_path / "tags.json"
    file.write_bytes(content)
    with pytest.raises(ConfigError, match=f"^tags_file {file}: .*{why}"):
        load_tags(str(file))


def test_the_error_names_a_file_that_cannot_be_read(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match=f"^tags_file {tmp_path}: Is a directory"):
        load_tags(str(tmp_path))
