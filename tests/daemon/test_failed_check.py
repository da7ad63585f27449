"""A failing `serfd --check` tells the daemon of its unit, and no other process."""

import resource
import shutil
import signal
import subprocess
from functools import partial

import pytest

from serfd.base.errors import ConfigError
from serfd.daemon import failed_check
from tests.end_to_end.processes import command_of


@pytest.fixture
def main_process(tmp_path, monkeypatch):
    """Starts a process with a given name, and makes it the main process of this one's unit."""
    started = []

    def start(name):
        (tmp_path / name).symlink_to(shutil.which("sleep"))
        # Under nohup, the process would inherit that SIGHUP is ignored.
        restore = partial(signal.signal, signal.SIGHUP, signal.SIG_DFL)
        started.append(subprocess.Popen([tmp_path / name, "1000"], preexec_fn=restore))
        monkeypatch.setenv("MAINPID", str(started[0].pid))
        monkeypatch.setenv("RUNTIME_DIRECTORY", f"{tmp_path}:{tmp_path / 'second'}")
        return started[0]

    yield start
    started[0].kill()
    started[0].wait()


def test_the_daemon_gets_a_signal_and_refuses_one_reload(main_process):
    daemon = main_process("serfd")
    failed_check.tell_daemon("unknown key 'größe'")
    assert daemon.wait(timeout=30) == -signal.SIGHUP
    with pytest.raises(ConfigError, match="unknown key 'größe'"):
        failed_check.raise_if_told()
    failed_check.raise_if_told()


def test_another_service_that_runs_the_check_is_left_alone(main_process):
    other = main_process("haproxy")
    failed_check.tell_daemon("unknown key")
    failed_check.raise_if_told()
    other.terminate()
    assert other.wait(timeout=30) == -signal.SIGTERM


HOOK = "from serfd.hooks import hookimpl\n@hookimpl\ndef start(): pass"
HANG = "print('hangs', flush=True); threading.Event().wait()"
LATE_HANG = f"import atexit\n@atexit.register\ndef hang(): {HANG}"
THREAD = "threading.Thread(target=threading.Event().wait).start()"
PLUGINS = {
    "crashes": "os.kill(os.getpid(), signal.SIGSEGV)",
    "hangs": HANG,
    "passes, and cannot exit": f"{LATE_HANG}\n{HOOK}",
    "refuses a drop-in, and cannot exit": LATE_HANG,
}


def check_with(code, folder):
    """Start `serfd --check` with a plugin that runs this code when it is imported."""
    (folder / "plugins").mkdir()
    (folder / "plugins" / "a.py").write_text(f"import os, signal, threading\n{code}\n")
    argv = [*command_of("serfd"), "--check", "--bind=127.0.0.1", f"--drop-in-dir={folder}/plugins"]
    (folder / "serfd.toml").write_text("own_process = false")  # so that the check itself suffers
    argv.append(f"--config={folder}/serfd.toml")
    no_core = partial(resource.setrlimit, resource.RLIMIT_CORE, (0, 0))
    return subprocess.Popen(argv, stdout=subprocess.PIPE, text=True, preexec_fn=no_core)


@pytest.mark.slow
@pytest.mark.parametrize("fault", PLUGINS)
def test_a_check_that_crashes_or_times_out_is_a_refused_reload(main_process, tmp_path, fault):
    daemon = main_process("serfd")
    with check_with(PLUGINS[fault], tmp_path) as check:
        if "hangs\n" in check.stdout:
            check.kill()  # as systemd does after its timeout
    assert daemon.wait(timeout=30) == -signal.SIGHUP
    with pytest.raises(ConfigError, match="--check has crashed or timed out"):
        failed_check.raise_if_told()


@pytest.mark.slow
@pytest.mark.parametrize(
    "code",
    [HOOK, "def (", f"{THREAD}\n{HOOK}", THREAD],
    ids=["good", "drop-in refused", "good, with a thread", "refused, with a thread"],
)
def test_a_check_that_lets_the_reload_go_on_tells_nothing(main_process, tmp_path, code):
    daemon = main_process("serfd")
    with check_with(code, tmp_path) as check:
        check.stdout.read()  # the check's child has this pipe too, so it has ended afterwards
    failed_check.raise_if_told()
    daemon.terminate()
    assert (check.returncode, daemon.wait(timeout=30)) == (0, -signal.SIGTERM)


@pytest.mark.slow
def test_a_check_that_refuses_the_configuration_leaves_its_own_reason(main_process):
    main_process("serfd")
    argv = [*command_of("serfd"), "--check", "--profile=moon"]
    subprocess.run(argv, capture_output=True, check=False)
    with pytest.raises(ConfigError, match="moon"):
        failed_check.raise_if_told()
