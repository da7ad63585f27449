"""Files and options are merged before anything is checked; the checks are tested in test_load."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from serfd.base.package_files import example_config
from serfd.config import files as config_files


def test_each_source_is_kept_beside_the_merged_table(tmp_path: Path) -> None:
    path = tmp_path / "serfd.toml"
    path.write_text("node_name = 5\nstart_join = ['a']\n[tags]\nx = 'file'\ny = 'y'")
    flags = {"start_join": ["b"], "tags": {"x": "flag"}}
    tables = config_files.read([path], flags=flags)
    assert tables.merged == {
        "node_name": 5, "start_join": ["a", "b"], "tags": {"x": "flag", "y": "y"},
    }  # fmt: skip
    assert [source for source, _ in tables.single] == [str(path), "command line"]
    assert tables.single[1][1] == flags
    assert tables.sources == f"{path} + command line"


@pytest.mark.parametrize("options", [[], ["-config=serfd.toml"], ["-config=serf.json"]])
def test_the_rpc_socket_listens_before_anything_slow_is_imported(
    tmp_path: Path, options: list[str]
) -> None:
    (tmp_path / "serfd.toml").write_text("rpc_addr = '127.0.0.1:0'")
    (tmp_path / "serf.json").write_text('{"rpc_addr": "127.0.0.1:0"}')
    code = f"""
import sys
from serfd.config import options
from serfd.daemon import main as daemon
given = options.parse({options or ["-rpc-addr=127.0.0.1:0"]!r}, daemon.OPTIONS)
with daemon._listen_for_rpc(daemon._tables(given)) as rpc:
    slow = "asyncio dataclasses inspect msgspec pathlib twisted typing".split()
    print(rpc.getsockname()[0], set(slow) & set(sys.modules))
"""
    # -S: otherwise the environment's .pth files may import something.
    path = f"import sys; sys.path[:0] = {sys.path!r}\n"
    done = subprocess.run(
        [sys.executable, "-S", "-c", path + code],
        capture_output=True, text=True, check=True, cwd=tmp_path,
    )  # fmt: skip
    assert done.stdout == "127.0.0.1 set()\n"


def test_a_key_is_located_in_each_file_that_sets_it_unless_they_are_huge(tmp_path: Path) -> None:
    (one := tmp_path / "1.toml").write_text("[plugins.a]\nurls = ['x']")
    (two := tmp_path / "2.toml").write_text("plugins.a.urls = [1]")
    os.mkfifo(pipe := tmp_path / "pipe")  # reading it would wait forever
    paths = [str(tmp_path), str(pipe)]
    assert config_files.locate(paths, "plugins.a.urls[1]") == f"{one}:2 + {two}:1"
    (tmp_path / "3.toml").write_text("#" * (1 << 20))
    assert config_files.locate(paths, "plugins.a.urls[1]") == ""


@pytest.mark.parametrize(
    ("site", "bind"),
    [
        ("bind = '10.0.0.1'", "10.0.0.1"),
        ("from_env.bind = 'SET'", "10.0.0.2"),
        ("from_env.bind = 'UNSET?'", "127.0.0.1:7946"),
        ("log_level = 'WARN'", "127.0.0.1:7946"),
        ("bind = ''", "127.0.0.1:7946"),  # as from a template; it would mean all addresses
    ],
)
def test_the_examples_bind_counts_only_if_no_other_file_has_one(tmp_path, site, bind):
    (tmp_path / "serfd.toml").write_text(example_config())
    (tmp_path / "10-site.toml").write_text(site)
    tables = config_files.read([tmp_path], variables={"SET": "10.0.0.2"}.get)
    assert tables.merged["bind"] == bind
    assert ("serfd.toml" in tables.sources_of("bind")) is bind.startswith("127.")


@pytest.mark.parametrize(
    ("name", "bind"), [("serfd.toml", "127.0.0.1"), ("zz.toml", "127.0.0.1:7946")]
)
def test_a_bind_that_somebody_has_chosen_overrides_an_earlier_file(tmp_path, name, bind):
    (tmp_path / "10-site.toml").write_text("bind = '10.0.0.1'")
    (tmp_path / name).write_text(f"bind = '{bind}'")
    assert config_files.read([tmp_path]).merged["bind"] == bind
