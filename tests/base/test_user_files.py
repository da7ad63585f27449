"""Files as people save them, through each of the readers."""

import base64
import json
import os
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from serfd.base.errors import ConfigError, UnavailableError
from serfd.config import files, toml
from serfd.config.load import load
from serfd.ctl.invocation import CommandFailure, read_secret, variable
from serfd.daemon.setup import warn_of_settings
from serfd.plugin_host.loading.finding import Places
from serfd.system.storage.keyring_file import load_keyring
from serfd.system.storage.tags_file import load_tags

KEY = bytes(range(16))
READERS = {
    "a.toml": ('[tags]\ndc = "Zürich"', lambda path: load([path]).tags, {"dc": "Zürich"}),
    "a.json": ('{"tags":\n{"dc": "Zürich"}}', lambda path: load([path]).tags, {"dc": "Zürich"}),
    "tags": ('{"dc":\n"Zürich"}', load_tags, {"dc": "Zürich"}),
    "keyring": (f'[\n"{base64.b64encode(KEY).decode()}"]', load_keyring, [KEY]),
    "secret": ("Zürich", lambda path: read_secret(path, "a secret"), "Zürich"),
}


@pytest.mark.parametrize("name", READERS)
def test_marks_and_line_ends_change_nothing(tmp_path, name):
    text, read, expected = READERS[name]
    for encoding in ("utf-8", "utf-16-le", "utf-16-be", "utf-32-le"):
        for end in ("\n", "\r\n"):
            (tmp_path / name).write_text(f"\ufeff{text}\n", encoding, newline=end)
            assert read(str(tmp_path / name)) == expected


@pytest.mark.parametrize(
    ("name", "content", "cause"),
    [
        *[(name, text.encode("utf-16-le"), "UTF-16") for name, (text, *_) in READERS.items()],
        *[(name, b"\n", "is empty") for name in ("a.json", "keyring", "secret")],
        ("a.toml", READERS["a.toml"][0].encode("cp1252"), "line 2 has another encoding"),
        ("a.toml", "a =\xa01".encode(), "NO-BREAK SPACE"),
        ("a.json", "{“role”: 1}".encode(), "QUOTATION MARK"),
        ("tags", b"// a\n{}", "comment"),
        ("keyring", b'["a",\n]', "trailing comma"),
    ],
)
def test_the_cause_is_named(tmp_path, name, content, cause):
    (tmp_path / name).write_bytes(content)
    with pytest.raises((ConfigError, CommandFailure), match=f"{name}.*{cause}"):
        READERS[name][1](str(tmp_path / name))


def test_another_encoding_in_serfs_files_is_tolerated_with_a_warning(tmp_path, caplog):
    for name in ("a.json", "tags"):
        (tmp_path / name).write_text(READERS[name][0], "cp1252")
    warn_of_settings(config := load([tmp_path]))
    assert config.tags == load_tags(str(tmp_path / "tags")) == {"dc": "Z\ufffdrich"}
    assert caplog.text.count("not UTF-8") == 2


def test_an_empty_tags_file_has_no_tags(tmp_path):
    (tmp_path / "tags").touch()
    assert load_tags(str(tmp_path / "tags")) == {}


def test_a_variable_that_was_filled_from_a_file(monkeypatch):
    monkeypatch.setenv("SERF_RPC_AUTH", "\ufeff a token \r\n")
    assert variable("SERF_RPC_AUTH") == " a token "


def test_a_dangling_link_stops_the_start_unless_it_is_an_editors_lock(tmp_path):
    (tmp_path / ".hidden.toml").write_text("node_name = 'a'")
    (tmp_path / "._a.toml").write_bytes(b"\0\5\x16\7")
    (tmp_path / ".#a.json").symlink_to("user@host.123")
    (tmp_path / "masked.json").symlink_to(os.devnull)
    assert load([tmp_path]).node_name == "a"
    (tmp_path / "key.json").symlink_to("unmounted/secret")
    with pytest.raises(UnavailableError, match=r"key\.json: it is a link to .*unmounted/secret"):
        load([tmp_path])


def test_a_plugins_folder_may_have_litter_but_no_dangling_link(tmp_path):
    own, bundled = tmp_path / "own", tmp_path / "bundled"
    own.mkdir()
    (bundled / "a").mkdir(parents=True)
    (bundled / "a/__init__.py").write_text("class Plugin: pass")
    (bundled / "a/.#b.py").symlink_to("user@host.123")
    (bundled / "a/._b.py").write_bytes(b"\0\5\x16\7")
    places = Places([str(own)], bundled)
    assert places.find("a", "a").path == bundled / "a"
    (own / "a.py").symlink_to("gone")
    with pytest.raises(ConfigError, match=r"a\.py: it is a link"):
        places.find("a", "a")
    (own / "gone").write_text("class Plugin: pass", "utf-16")
    with pytest.raises(ConfigError, match="UTF-16"):
        places.find("a", "a")


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ("#" * (files.FILE_SIZE_MAX + 1), "longer than"),
        ("a = " + "[{a = " * 20, "too deeply"),
        ("'=' . " * 1000 + "a = 1", "too deeply"),
        ("[[a]]\n" * toml.TABLES_MAX, "tables and lists"),
    ],
    ids=["size", "lists", "keys", "tables"],
)
def test_an_oversized_configuration_does_not_reach_the_parser(tmp_path, monkeypatch, text, cause):
    monkeypatch.delattr("tomli.loads")
    (tmp_path / "a.toml").write_text(text)
    with pytest.raises(ConfigError, match=cause):
        load([tmp_path])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "form"), [("a.toml", "retry_join = [%s1]"), ("a.json", '{"retry_join": [%s1]}')]
)
def test_millions_of_values_do_not_reach_the_parser(tmp_path, monkeypatch, name, form):
    monkeypatch.delattr("tomli.loads")
    monkeypatch.delattr("json.JSONDecoder")
    (tmp_path / name).write_text(form % ("1," * 2_000_000))
    with pytest.raises(ConfigError, match=f"{name}: .* more than 2,000,000 values"):
        files.read([tmp_path])


@pytest.mark.parametrize(
    ("name", "form"),
    [
        ("a.toml", "retry_join = [%s'a', 'b', 'c', 'd']"),
        ("a.toml", "tags = {%sa = '', b.c = '', d = ''} # e = 1, f = 2"),
        ("a.toml", "[tags]\na = '=,=,=,'\nb = ''\nc = ''\nd = [%s1]"),
        ("a.json", '{"retry_join": [%s"a", "b", "c"]}'),
        ("a.json", r'{"retry_join": [%s"\\", "\",[{,", ",,,"]}'),
    ],
)
def test_only_values_count_towards_their_limit(tmp_path, monkeypatch, name, form):
    monkeypatch.setattr("serfd.base.user_files.VALUES_MAX", 4)
    (tmp_path / name).write_text(form % "")
    assert files.read([tmp_path]).merged
    (tmp_path / name).write_text(form % ('z = "", ' if "{%s" in form else '"z", '))
    with pytest.raises(ConfigError, match="more than 4 values"):
        files.read([tmp_path])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "form"), [("a.toml", "retry_join = %s"), ("a.json", '{"retry_join": %s}')]
)
def test_a_list_of_150_000_addresses_is_read(tmp_path, name, form):
    addresses = [f"10.{n >> 16}.{n >> 8 & 255}.{n & 255}" for n in range(150_000)]
    (tmp_path / name).write_text(form % json.dumps(addresses))
    assert files.read([tmp_path]).merged == {"retry_join": addresses}


def test_a_large_generated_configuration_loads(tmp_path):
    (tmp_path / "a.json").write_text('{"role": "web"' + " " * 2_000_000 + "}")
    (tmp_path / "b.toml").write_text(f"plugins.a.b = [{'[],' * 25_000}] #{'c' * 2_000_000}")
    assert files.read([tmp_path]).merged == {"role": "web", "plugins": {"a": {"b": [[]] * 25_000}}}


@pytest.mark.parametrize("quote", ["'", '"', "'''", '"""'])
def test_strings_and_comments_have_no_depth(quote):
    deep = "." * 50 + "[" * 50
    assert toml.read(f"# it's {deep}\na = {quote}#{deep}{quote} # {deep}") == {"a": f"#{deep}"}


@pytest.mark.parametrize("string", [r'"\\"', r'"\""', r"'\'", r'"""\"""a""""', r'"""a\\"""'])
def test_an_escape_hides_no_depth(monkeypatch, string):
    assert toml.read(f'a = [{string}, "{"[" * 50}"]')["a"][1] == "[" * 50
    monkeypatch.delattr("tomli.loads")
    with pytest.raises(ValueError, match="too deeply"):
        toml.read(f"a = [{string}, {'[' * 50}")


def test_a_message_does_not_repeat_a_huge_value():
    with pytest.raises(ConfigError, match=r"log_level 'x{,500}…x{,500}' .* WARN, ERR"):
        load([], flags={"log_level": "x" * 100_000})


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root: it changes the user")
@pytest.mark.parametrize("closed", ["etc", "etc/a.toml"])
@pytest.mark.parametrize("given", ["etc", "etc/a.toml"])
def test_a_denial_names_the_user_and_what_is_closed(given, closed):
    # The folders above the test's own are closed to other users.
    with TemporaryDirectory() as folder:
        Path(folder, "etc").mkdir()
        Path(folder, "etc/a.toml").touch()
        for name in ("", "etc", "etc/a.toml"):
            Path(folder, name).chmod(0o700 if name == closed else 0o755)
        os.seteuid(4711)
        try:
            with pytest.raises(ConfigError) as raised:
                files.read([Path(folder, given)])
        finally:
            os.seteuid(0)
    remedy = f"check the group and mode of {folder}/{closed}"
    assert str(raised.value).endswith(f"Permission denied for the user 4711; {remedy}")
