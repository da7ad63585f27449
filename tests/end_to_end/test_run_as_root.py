"""Root types the command line of a service whose `state_dir` belongs to another user."""

import os
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from tests.end_to_end.processes import LIMIT, until

NOBODY = 65534
pytestmark = [
    pytest.mark.daemon,
    pytest.mark.slow,
    pytest.mark.skipif(os.geteuid() != 0, reason="needs root, to act as two users"),
]

WRITER = """
from serfd.hooks import hookimpl, write_atomically
@hookimpl
def start(agent): write_atomically(agent.state_dir / "kept", b"new")
"""
AS_NOBODY = f"""
import os, sys
from serfd.daemon import main, service
run = service.Service.run
def run_as_nobody(*args, **kwargs):
    os.seteuid({NOBODY})
    return run(*args, **kwargs)
service.Service.run = run_as_nobody
sys.exit(main.main())
"""
"""Changes the user after the imports, since that user may be unable to read the source tree."""


@pytest.fixture
def state():
    with tempfile.TemporaryDirectory() as folder:
        os.chown(folder, NOBODY, NOBODY)
        yield Path(folder)


@pytest.mark.parametrize("own_process", [False, True])
def test_a_replaced_file_stays_with_the_service(state, agents, tmp_path, own_process):
    # `state` comes before `agents`, so that its folder is removed only after the daemon has ended.
    (tmp_path / "writer.py").write_text(WRITER)
    (state / "writer").mkdir()
    (kept := state / "writer/kept").touch()
    os.chown(kept, NOBODY, NOBODY)
    config = {"state_dir": str(state), "own_process": own_process}
    agents.start("serfd", "n1", f"-drop-in-dir={tmp_path}", config=config)
    until("the plugin has written", kept.read_bytes)
    assert kept.stat().st_uid == NOBODY


def test_a_service_that_cannot_open_roots_new_file_names_the_chown(state):
    (state / "snapshot").touch(0o644)
    options = ["-bind=127.0.0.1:0", f"-rpc-addr=unix:{state}/rpc", f"-snapshot={state}/snapshot"]
    done = subprocess.run(
        [sys.executable, "-c", AS_NOBODY, *options], capture_output=True, text=True, timeout=LIMIT
    )
    assert "failed to open snapshot" in done.stderr
    assert done.stderr.endswith(f"as root, run chown -R nobody {state}/snapshot\n")


def test_root_without_cap_fowner_replaces_another_users_file(state):
    """A container's root often has only a few capabilities, among them CAP_CHOWN."""
    (kept := state / "kept").touch()
    os.chown(kept, NOBODY, NOBODY)
    source = (
        "from serfd.system.storage.atomic_file import keep_owners_in, write_atomically\n"
        f"keep_owners_in('{state}'), write_atomically('{kept}', b'new')"
    )
    command = ["setpriv", "--bounding-set=-fowner", sys.executable, "-c", source]
    subprocess.run(command, check=True, timeout=LIMIT)
    assert (kept.read_bytes(), kept.stat().st_uid) == (b"new", NOBODY)
