"""Real programs, run by a real reactor in a child process, which prints the results as JSON."""

import json
import os
import subprocess
import sys
import textwrap
import time
from pathlib import Path
from typing import Any

import pytest
from twisted.internet.task import Clock

from serfd.config.durations import Seconds
from serfd.system.subprocesses.pid_file import Program
from serfd.system.subprocesses.process import run_process
from tests.end_to_end.processes import until

pytestmark = pytest.mark.slow  # together they take several seconds

CHILD = """
import ctypes, json, os, signal, sys, time
from twisted.internet import epollreactor
epollreactor.install()
from twisted.internet import reactor
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.process import reapProcessHandlers
from twisted.internet.task import LoopingCall, deferLater
from serfd.system.subprocesses import process
from serfd.system.subprocesses.process import run_process

def run(*argv, env=None, timeout=60.0, output_max=8192, **more):
    env = {"PATH": os.environ["PATH"]} if env is None else env
    return run_process(reactor, argv, env=env, timeout=timeout, output_max=output_max, **more)

def sh(script, **options):
    return run("/bin/sh", "-c", script, **options)

def fields(result):
    return {
        "status": result.status, "text": result.status_text, "timed_out": result.timed_out,
        "stdout": result.stdout.decode(), "stderr": result.stderr.decode(),
        "seconds": result.seconds,
    }

def exists(signalled, number):
    try:
        signalled(number, 0)
    except ProcessLookupError:
        return False
    return True

def alive(pid):
    return exists(os.kill, pid)

def group_exists(group):
    return exists(os.killpg, group)

# This process adopts and collects orphans, because not every container has an init for that.
assert ctypes.CDLL(None).prctl(36, 1, 0, 0, 0) == 0  # PR_SET_CHILD_SUBREAPER

def collect_orphans():
    with open(f"/proc/self/task/{os.getpid()}/children") as children:
        for pid in map(int, children.read().split()):
            if pid not in reapProcessHandlers:
                os.waitpid(pid, os.WNOHANG)

async def until(condition):
    end = time.monotonic() + 30
    while not condition():
        assert time.monotonic() < end, "waited for too long"
        await deferLater(reactor, 0.01)

def children():
    with open(f"/proc/self/task/{os.getpid()}/children") as found:
        return found.read().split()

def open_files():
    return len(os.listdir("/proc/self/fd"))

async def main():
%s

def end(result):
    if result is not None:
        print(result, file=sys.stderr)
    reactor.stop()

reactor.callWhenRunning(LoopingCall(collect_orphans).start, 0.01)
reactor.callWhenRunning(lambda: Deferred.fromCoroutine(main()).addBoth(end))
reactor.run()
"""


def child(body: str) -> Any:
    """Run `body` as a coroutine with a reactor, and return the JSON that it prints."""
    program = CHILD % textwrap.indent(textwrap.dedent(body), "    ")
    done = subprocess.run(
        [sys.executable, "-c", program],
        capture_output=True,
        text=True,
        timeout=60,
        env={**os.environ, "SECRET": "x"},
    )
    assert done.stderr == ""
    return json.loads(done.stdout)


def file(path: Path, text: str = "", *, mode: int = 0o755) -> Path:
    path.parent.mkdir(exist_ok=True)
    path.write_text(text)
    path.chmod(mode)
    return path


def test_programs_have_status_output_and_input_and_leave_no_file_open():
    results = child(
        """
        before = open_files()
        results = {
            "succeeds": await sh("cat; echo err >&2", stdin=b"a\\nb"),
            "fails": await sh("exit 3"),
            "killed": await sh("kill -9 $$"),
            "reads nothing": await sh("true", stdin=b"x" * 1_000_000),
            "no input": await sh("wc -c"),
            "big input": await sh("wc -c", stdin=b"x" * 3_000_000),
            "environment": await run("env", env={"PATH": os.environ["PATH"], "A": "\\udcff b"}),
            "tail": await sh("seq 1 100000; seq 1 9 >&2", output_max=12),
        }
        for name, value in (("\\0", "x"), ("A", "\\0")):
            try:
                await sh("true", env={name: value})
            except ValueError:
                pass
            else:
                raise AssertionError("a NUL byte was accepted")
        results["environment"] = process.ProcessResult(
            0, results["environment"].stdout.replace(b"\\xff", b"?"), b"", False, 0.0
        )
        print(json.dumps({
            **{name: fields(result) for name, result in results.items()},
            "files": open_files() - before,
        }))
        """
    )
    assert (results["succeeds"]["stdout"], results["succeeds"]["stderr"]) == ("a\nb", "err\n")
    assert (results["succeeds"]["status"], results["succeeds"]["timed_out"]) == (0, False)
    assert results["fails"]["text"] == "exit status 3"
    assert (results["killed"]["status"], results["killed"]["text"]) == (-9, "signal: killed")
    assert results["reads nothing"]["status"] == 0
    assert results["no input"]["stdout"].strip() == "0"
    assert results["big input"]["stdout"].strip() == "3000000"
    assert "A=? b" in results["environment"]["stdout"].splitlines()
    assert not any(
        line.startswith("SECRET") for line in results["environment"]["stdout"].splitlines()
    )
    assert results["tail"]["stdout"] == "9999\n100000\n"
    assert results["tail"]["stderr"] == "4\n5\n6\n7\n8\n9\n"
    assert results["files"] == 0


@pytest.mark.parametrize(
    ("argv", "kind"),
    [
        (["/no/such/program"], FileNotFoundError),
        (["no-such-program", "-x"], FileNotFoundError),
        ([""], FileNotFoundError),
        ([], FileNotFoundError),
        (["{own}/plain"], PermissionError),
        (["plain"], PermissionError),
        (["{own}"], PermissionError),
        (["elsewhere"], FileNotFoundError),  # in this process's PATH, but not in that of `env`
    ],
)
def test_a_missing_or_not_executable_program_is_reported(argv, kind, tmp_path, monkeypatch):
    file(tmp_path / "own" / "plain", mode=0o644)
    file(tmp_path / "callers" / "elsewhere")
    monkeypatch.setenv("PATH", f"{os.environ['PATH']}:{tmp_path / 'callers'}")
    argv = [part.format(own=tmp_path / "own") for part in argv]
    failed = run_process(
        Clock(),  # type: ignore[arg-type]  # cannot start a process
        argv,
        env={"PATH": str(tmp_path / "own")},
        timeout=Seconds(1),
        output_max=1,
    )
    results: list[Any] = []
    failed.addBoth(results.append)
    error = results[0].value
    assert (type(error), error.filename) == (kind, argv[0] if argv else "")


def test_without_path_the_default_path_is_searched():
    results = child(
        """
        print(json.dumps(fields(await run("echo", "found", env={}))))
        """
    )
    assert results["stdout"] == "found\n"


def test_a_script_without_its_interpreter_has_the_status_of_a_shell(tmp_path):
    orphan = file(tmp_path / "orphan", "#!/no/such/interpreter\n")
    results = child(f"print(json.dumps(fields(await run({str(orphan)!r}))))")
    assert results["status"] == 127


def test_a_script_that_names_no_interpreter_is_run_by_a_shell(tmp_path):
    script = file(tmp_path / "script", 'echo "$1, $2"\n')
    results = child(f"print(json.dumps(fields(await run({str(script)!r}, 'a b', 'c'))))")
    assert (results["status"], results["stdout"]) == (0, "a b, c\n")


def test_a_background_child_may_go_on_printing_and_leaves_nothing_behind(tmp_path):
    results = child(
        f"""
        go, done = {str(tmp_path / "go")!r}, {str(tmp_path / "done")!r}
        talk = "head -c 200000 /dev/zero && echo again >&2"
        await sh(f"(until [ -e {{go}} ]; do sleep 0.05; done; {{talk}} && touch {{done}}) &")
        open(go, "w").close()
        await until(lambda: not reapProcessHandlers)
        await until(lambda: os.path.exists(done))
        print(json.dumps(True))
        """
    )
    assert results


def test_a_background_child_that_keeps_the_output_open_delays_nothing_and_survives():
    results = child(
        """
        before = open_files()
        result = await sh("sleep 1000 & echo $!")
        pid = int(result.stdout)
        survived = alive(pid)
        os.kill(pid, signal.SIGKILL)
        await until(lambda: not alive(pid))
        print(json.dumps({**fields(result), "survived": survived, "files": open_files() - before}))
        """
    )
    assert results["survived"]
    assert (results["status"], results["timed_out"], results["files"]) == (0, False, 0)
    assert results["seconds"] < 20


@pytest.mark.parametrize(
    ("script", "status", "kill_after"),
    [
        # A child process that has not left the shell's code yet would lose the signal to the trap.
        ("sh -c '{ready}; exec sleep 1000' & wait", -15, 1000),
        ("trap 'exit 7' TERM; sh -c '{ready}; exec sleep 1000' & wait", 7, 1000),
        # Only SIGKILL ends these.
        ("trap '' TERM; sleep 1000 & {ready}; while :; do sleep 1000; done", -9, 0.2),
        ("(trap '' TERM; {ready}; sleep 1000) & wait", -15, 0.5),
    ],
)
def test_a_program_that_times_out_is_killed_with_its_children(script, status, kill_after, tmp_path):
    results = child(
        f"""
        process.KILL_AFTER = {kill_after}
        running = sh({script.format(ready=f"touch {tmp_path}/ready")!r}, timeout=5000)
        await until(lambda: os.path.exists("{tmp_path}/ready"))
        (timeout,) = [
            call for call in reactor.getDelayedCalls() if call.getTime() > reactor.seconds() + 4000
        ]
        group = next(iter(reapProcessHandlers))
        timeout.reset(0)
        result = await running
        await until(lambda: not group_exists(group))
        print(json.dumps(fields(result)))
        """
    )
    assert (results["status"], results["timed_out"]) == (status, True)


def test_a_cancelled_program_is_killed_with_its_children(tmp_path):
    results = child(
        f"""
        process.KILL_AFTER = 1000
        running = sh("sleep 1000 & touch {tmp_path}/ready; wait")
        await until(lambda: os.path.exists("{tmp_path}/ready"))
        group = next(iter(reapProcessHandlers))
        assert group_exists(group)
        running.cancel()
        try:
            await running
        except CancelledError:
            await until(lambda: not group_exists(group))
            # No timer remains.
            await until(lambda: all(
                call.getTime() < reactor.seconds() + 10 for call in reactor.getDelayedCalls()
            ))
            print(json.dumps("ended"))
        """
    )
    assert results == "ended"


def test_a_program_cancelled_immediately_is_killed():
    results = child(
        """
        pids = []
        killpg = os.killpg
        def record(pid, number):
            pids.append(pid)
            killpg(pid, number)
        process.os.killpg = record
        running = sh("sleep 1000")
        running.cancel()
        try:
            await running
        except CancelledError:
            await until(lambda: not alive(pids[0]))
            print(json.dumps("ended"))
        """
    )
    assert results == "ended"


def test_a_program_reads_its_input_from_a_pipe():
    results = child(
        """
        results = {
            "kind": await sh("test -p /dev/stdin && cat", stdin=b"one"),
            "opened again": await sh(
                "read -r a < /dev/stdin; read -r b < /dev/stdin; echo $a $b", stdin=b"1\\n2\\n"
            ),
            "polled": await run(
                sys.executable, "-c",
                "import select; e = select.epoll(); e.register(0, 1); print(len(e.poll(10)))",
                stdin=b"x",
            ),
        }
        print(json.dumps({name: result.stdout.decode() for name, result in results.items()}))
        """
    )
    assert results == {"kind": "one", "opened again": "1 2\n", "polled": "1\n"}


@pytest.mark.parametrize("size", [5, 1 << 20])
def test_a_program_has_its_input_even_if_the_daemon_never_runs_again(size, tmp_path):
    counted = child(
        f"""
        running = sh("wc -c > {tmp_path}/new; mv {tmp_path}/new {tmp_path}/n", stdin=b"x" * {size})
        end = time.monotonic() + 20
        while not os.path.exists("{tmp_path}/n") and time.monotonic() < end:
            time.sleep(0.01)  # the reactor does not run meanwhile
        print(open("{tmp_path}/n").read())
        await running
        """
    )
    assert counted == size


def test_unread_input_delays_nothing_and_leaves_no_file_open():
    results = child(
        """
        before = open_files()
        result = await sh("exec 3<&0; sleep 1000 <&3 & echo $!", stdin=b"x" * 3_000_000)
        os.kill(int(result.stdout), signal.SIGKILL)
        closed = await sh("exec <&-; echo closed", stdin=b"x" * 3_000_000)
        print(json.dumps([result.status, closed.stdout.decode(), open_files() - before]))
        """
    )
    assert results == [0, "closed\n", 0]


def test_a_program_without_a_time_limit_has_no_timer():
    results = child(
        """
        running = sh("cat", stdin=b"x", timeout=None)
        timers = len([c for c in reactor.getDelayedCalls() if c.getTime() > reactor.seconds() + 1])
        result = await running
        print(json.dumps([timers, result.timed_out]))
        """
    )
    assert results == [0, False]


def test_a_program_survives_the_reactors_stop(tmp_path):
    script = (
        f"while [ ! -e {tmp_path}/go ]; do sleep 0.05; done; "
        f"seq 100000; echo >&2; echo done > {tmp_path}/done"
    )
    child(f'sh("echo started; " + {script!r}); print(json.dumps("stops"))')
    (tmp_path / "go").touch()
    deadline = time.monotonic() + 60
    while not (tmp_path / "done").exists():
        assert time.monotonic() < deadline, "the program did not survive"
        time.sleep(0.02)


@pytest.mark.parametrize("has_pid_file", [False, True])
def test_a_program_that_prints_survives_a_crash_and_leaves_no_process(tmp_path, has_pid_file):
    script = (
        f"while [ ! -e {tmp_path}/go ]; do sleep 0.05; done; "
        f"seq 100000 && seq 100000 >&2 && echo done > {tmp_path}/done"
    )
    pids = child(
        f"""
        sh({script!r}, pid_file={str(tmp_path / "pid") if has_pid_file else ""!r})
        if not {has_pid_file}:
            await until(lambda: len(children()) == 2)
        print(json.dumps(children()), flush=True)
        os._exit(0)
        """
    )
    (tmp_path / "go").touch()
    until("all have ended", lambda: not any(Program.started(int(it), None).birth for it in pids))
    assert (tmp_path / "done").exists()


def test_a_guarded_program_has_all_its_output_and_leaves_nothing_behind(tmp_path):
    results = child(
        f"""
        before = open_files()
        result = await sh("seq 100000; echo err >&2", pid_file={str(tmp_path / "pid")!r},
                          output_max=10**6)
        await until(lambda: not children())
        lines = len(result.stdout.split())
        print(json.dumps([lines, result.stderr.decode(), open_files() - before]))
        """
    )
    assert results == [100_000, "err\n", 0]


@pytest.mark.parametrize(
    ("variables", "passed_on"),
    [
        ({}, None),
        ({"LC_CTYPE": "C"}, "C"),
        ({"LC_CTYPE": "C.UTF-8"}, "C.UTF-8"),
        ({"LANG": "C.UTF-8"}, None),
        ({"LC_CTYPE": "de_DE.UTF-8"}, "de_DE.UTF-8"),
    ],
)
def test_programs_inherit_the_locale_that_serfd_was_started_with(variables, passed_on):
    code = (
        "from serfd.system.subprocesses.process import inherited_environment as env;"
        "print(env().get('LC_CTYPE', 'none'))"
    )
    clean = {"PATH": os.environ["PATH"], **variables}
    done = subprocess.run([sys.executable, "-c", code], env=clean, capture_output=True, text=True)
    assert done.stdout.strip() == (passed_on or "none"), done.stderr
