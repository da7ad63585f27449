"""Which program a command line selects, under each of its names."""

import subprocess
import sys
from pathlib import Path

import pytest

from serfd import __version__
from tests.programs import require

ROOT = Path(__file__).parents[1]
SCRIPT = ROOT / "packaging/bin/serfd"
"""The start script, without the first line that an installer gives it."""
LAUNCHERS = sorted(
    [*ROOT.glob("packaging/bin/*"), *ROOT.glob("serfd/**/__main__.py"), ROOT / "serfd/program.py"]
)


@pytest.fixture
def call(tmp_path: Path):
    """Run the program under a name; return its CompletedProcess."""
    path = tmp_path / "installed"
    _, script = SCRIPT.read_text().split("\n", 1)
    path.write_text(f"#!{sys.executable}\n{script}")
    path.chmod(0o755)

    def call(name: str, *words: bytes | str, **more):
        link = tmp_path / name
        if not link.is_symlink():
            link.symlink_to(path)
        return subprocess.run([link, *words], capture_output=True, timeout=60, **more)

    return call


def test_check_as_a_command_gets_the_daemons_option(call):
    assert "serfd --config-dir /etc/serfd --check?" in call("serfd", "check", text=True).stderr


def test_a_file_in_place_of_a_command_gets_the_daemons_option(call):
    done = call("serfd", "my.toml", text=True)
    assert done.stderr.startswith("Unknown command: my.toml\nDid you mean serfd --config my.toml?")
    assert done.returncode == 127


@pytest.mark.parametrize(
    ("line", "first_line"),
    [
        ("serfd -version", __version__),
        ("serfd agent -version", __version__),
        ("serfctl agent -version", __version__),
        ("serf agent -version", __version__),
        ("serfd -h", "Usage: serfd [options]"),
        ("serf agent -h", "Usage: serfd [options]"),
        ("serfd members -h", "Usage: serfctl members [options]"),
        ("serf members -h", "Usage: serfctl members [options]"),
        ("serfctl -h", "Usage: serfctl [--version] [--help] <command> [<args>]"),
        ("serf -h", "Usage: serfctl [--version] [--help] <command> [<args>]"),
    ],
)
def test_the_first_word_decides_between_the_agent_and_a_command(call, line, first_line):
    name, *words = line.split()
    done = call(name, *words)
    assert (done.returncode, done.stderr) == (0, b"")
    assert done.stdout.decode().splitlines()[0] == first_line


def test_an_unknown_first_word_is_named_with_the_nearest_command(call):
    done = call("serfd", "agnet", "-node=a")
    assert done.returncode == 127
    assert done.stderr.startswith(b"Unknown command: agnet\nDid you mean agent?\n")


@pytest.mark.slow
def test_in_an_old_locale_words_keep_their_bytes(call, tmp_path):
    localedef = require("localedef")
    subprocess.run(
        [localedef, "-i", "de_DE", "-f", "ISO-8859-1", tmp_path / "de_DE.ISO-8859-1"],
        capture_output=True,
    )
    env = {"LOCPATH": str(tmp_path), "LC_ALL": "de_DE.ISO-8859-1"}
    code = "import sys; print(sys.getfilesystemencoding())"
    shown = subprocess.run([sys.executable, "-c", code], env=env, capture_output=True, check=True)
    if shown.stdout.strip() == b"utf-8":
        pytest.skip("this system cannot make a locale in ISO-8859-1")
    # The word comes back in UTF-8 only if it was not decoded as ISO-8859-1 on its way in.
    done = call("serfd", "Kö\udcff".encode("utf-8", "surrogateescape"), env=env)
    assert done.stderr.splitlines()[0] == "Unknown command: Kö\\xff".encode()


@pytest.mark.slow
@pytest.mark.parametrize("path", LAUNCHERS, ids=lambda path: str(path.relative_to(ROOT)))
def test_a_worker_of_multiprocessing_imports_a_launcher_without_running_it(path):
    code = f"import runpy; runpy.run_path({str(path)!r}, run_name='__mp_main__'); print('imported')"
    done = subprocess.run([sys.executable, "-c", code, "-version"], capture_output=True, timeout=60)
    assert (done.stdout, done.stderr) == (b"imported\n", b"")
