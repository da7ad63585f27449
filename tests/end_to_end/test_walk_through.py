"""The commands in the README, run as written. tests/systemd/test_readme.py adds those for root."""

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from tests.end_to_end.pages import DOCS, Reader
from tests.end_to_end.processes import BIN
from tests.end_to_end.readme import follow_the_readme

pytestmark = [pytest.mark.daemon, pytest.mark.long]


@pytest.fixture
def reader(tmp_path: Path) -> Iterator[Reader]:
    with closing(Reader(tmp_path)) as reader:
        yield reader


def test_the_plugin_logs_a_leave_a_join_and_a_failure(reader: Reader, tmp_path: Path) -> None:
    follow_the_readme(BIN.parent, reader.host, tmp_path)


def test_a_configuration_can_be_checked_used_and_reloaded(reader: Reader) -> None:
    serfd = "serfd --config my.toml"
    assert serfd in (DOCS / "start/install.md").read_text()
    (reader.folder / "my.toml").write_text('node_name = "mine"\nbind = "127.0.0.1:7946"\n')
    reader.type("command serfd --check --config my.toml")
    reader.type(f"{serfd} & echo $! > pid; wait $!")
    reader.type("echo 'tags = { role = \"web\" }' >> my.toml; kill -HUP $(cat pid)")
    reader.see("$ serfctl members\nmine  127.0.0.1:7946  alive  role=web\n")
