"""What a script notices of the parent that stores its exit status, and what a later daemon does."""

import errno
import marshal
import os
import resource
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest
from twisted.internet.defer import CancelledError
from twisted.internet.process import reapAllProcesses

from serfd.plugin_host.delivery.programs import exits_in
from serfd.system.subprocesses import process, script_parent, stored_script
from serfd.system.subprocesses.output_guard import OutputGuard
from serfd.system.subprocesses.pid_file import PidFiles, _is_script_parent
from serfd.system.subprocesses.proc_stat import PARENT, STATE, stat_fields
from serfd.system.subprocesses.process import run_process
from serfd.system.subprocesses.script_parent import ScriptParent
from serfd.system.subprocesses.stored_script import ExitFile, with_daemon_as_ppid
from tests.end_to_end.processes import until
from tests.programs import require

pytestmark = pytest.mark.slow

WAITING = "touch $LANE.ready; until [ -e go ]; do sleep 0.02; done"


class Host:
    """Starts scripts as the daemon does. A line is text, and a file is a list of words."""

    def __init__(self, folder, reactor, run_until):
        self.folder = folder
        self.env = {"PATH": os.environ["PATH"], "PWD": str(folder), "LANE": "user"}
        self.parent = ScriptParent(reactor)
        self.reactor = reactor
        self._run_until = run_until

    def file(self, text, *arguments):
        path = self.folder / "deploy-the-shop"
        path.write_text(text)
        path.chmod(0o755)
        return [str(path), *arguments]

    def start(self, command, lane="user", timeout=None, **options):
        """Return the Deferred of a run, whose token is the name of its lane."""
        return run_process(
            self.reactor,
            ["/bin/sh", "-c", command] if isinstance(command, str) else command,
            env={**self.env, "LANE": lane},
            timeout=timeout,
            output_max=8192,
            pid_file=f"{self.folder}/{lane}.pid",
            exit_file=ExitFile(lane, f"{self.folder}/{lane}.exit"),
            parent=self.parent,
            **options,
        )

    def start_waiting(self, before="", lane="user", **options):
        """Start a line that runs until `let_go`, and wait until its pid file names it."""
        run = self.start(f"{before}{WAITING}", lane, **options)
        self.until(lambda: run.pid and (self.folder / f"{lane}.ready").exists())
        self.until(lambda: self.program(lane))
        return run

    def let_go(self):
        (self.folder / "go").touch()

    def program(self, lane="user"):
        return PidFiles().last(f"{self.folder}/{lane}.pid")

    def until(self, condition):
        self._run_until(lambda: reapAllProcesses() or condition())

    def result(self, run):
        """Return the result of a run, or its exception."""
        results = []
        run.addCallbacks(results.append, lambda failure: results.append(failure.value))
        self.until(lambda: results)
        return results[0]

    def run(self, command, **options):
        """Return the status, which a later daemon must find too, and all output."""
        result = self.result(self.start(command, **options))
        assert exits_in(self.folder) == {"user": result.status}
        return result.status, (result.stdout + result.stderr).decode()

    def parent_pid(self):
        _, output = self.run(self.file("#!/bin/sh\necho $PPID"))
        return int(output.split()[0])  # the shell may warn of a deleted directory


class RememberedPidFiles(PidFiles):
    """Has the last programs in memory, as a daemon does."""

    def __init__(self):
        super().__init__()
        self.programs = {}

    def note_written(self, file, program):
        self.programs[file] = program

    def last(self, file):
        return self.programs.get(file)


@pytest.fixture
def host(tmp_path, reactor, run_until, monkeypatch):
    monkeypatch.chdir(tmp_path)
    host = Host(tmp_path, reactor, run_until)
    yield host
    host.let_go()
    host.parent = None


def parent_of(pid):
    return int(stat_fields(pid)[PARENT])


def has_ended(pid):
    with suppress(OSError):
        # The files of a zombie stay open until its other threads have ended too.
        return stat_fields(pid)[STATE] == b"Z" and len(os.listdir(f"/proc/{pid}/task")) == 1
    return True


def test_a_script_is_the_only_process_with_its_name_its_words_or_its_tables_directory(host):
    require("pgrep")
    text = f'#!/bin/sh\necho $$; pgrep -f "$0"; pgrep -f "$1"; pgrep -f {host.folder}'
    _, output = host.run(host.file(text, f"release-{os.getpid()}"))
    own, *found = output.split()
    assert found == [own] * 3


def test_the_parent_looks_neither_like_serfd_nor_like_python_and_has_no_secret(host, monkeypatch):
    monkeypatch.setenv("DEPLOY_TOKEN", "swordfish")
    folder = Path(f"/proc/{host.parent_pid()}")
    assert (folder / "comm").read_text() == "script-parent\n"
    assert (folder / "cmdline").read_text() == "script-parent\0-SP\0"
    assert "swordfish" not in (folder / "environ").read_text()


def test_the_parent_imports_no_module_from_a_file_of_python_code():
    code = "import sys; known = {*sys.modules}; exec(input(), {}); print(*{*sys.modules} - known)"
    source = f"exec({Path(script_parent.parent_program.__file__).read_text()!r})"
    loaded = subprocess.check_output([sys.executable, "-SPc", code], input=source, text=True)
    assert set(loaded.split()) <= {"_socket", "errno", "fcntl"}


@pytest.mark.parametrize("is_upgraded", [False, True])
def test_the_parent_is_compiled_only_after_an_upgrade_of_python(host, monkeypatch, is_upgraded):
    version, code, source = marshal.loads(script_parent._PROGRAM)
    program = ("an earlier version", b"?", source) if is_upgraded else (version, code, b"?")
    monkeypatch.setattr(script_parent, "_PROGRAM", marshal.dumps(program))
    assert host.run("echo started") == (0, "started\n")


def test_a_script_gets_its_words_and_no_variable_or_file_of_the_parent(host):
    host.env |= {"LC_ALL": "C", "PERL_UNICODE": "no", "PYTHONHOME": "/no", "text": "it's\n$1 é"}
    text = 'printf "[%s]" "$@"; env | sort; ls /proc/self/fd'
    command = host.file(f"#!/bin/sh\n{text}", "a 'b'", "", "{c} $d %d")
    direct = subprocess.check_output(command, env=host.env, text=True, close_fds=False)
    assert host.run(command) == (0, direct)


def test_a_script_neither_ignores_nor_blocks_a_further_signal(host, reactor):
    command = [require("grep"), "-E", "^Sig(Ign|Blk)", "/proc/self/status"]
    direct = host.result(run_process(reactor, command, env={}, timeout=None, output_max=99))
    assert host.run(command) == (0, direct.stdout.decode())


def test_input_and_variables_may_be_longer_than_a_pipe(host):
    host.env |= {f"LONG_{number}": "x" * 100_000 for number in range(12)}
    _, output = host.run("wc -c; echo ${#LONG_11}", stdin=b"x" * 3_000_000)
    assert output.split() == ["3000000", "100000"]


def test_one_parent_serves_all_scripts_and_keeps_none_of_their_files(host):
    parent = host.parent_pid()
    waiting = host.start_waiting(lane="members")
    assert parent_of(waiting.pid) == host.parent_pid() == parent
    host.let_go()
    assert host.result(waiting).status == 0
    standard_streams = {"0", "1", "2"}
    host.until(lambda: set(os.listdir(f"/proc/{parent}/fd")) == standard_streams)


def test_many_runs_that_end_while_the_parent_stalls_block_no_start_and_are_all_released(host):
    parent = host.parent_pid()
    waiting = host.start_waiting(lane="members")
    connection = host.parent._connection
    os.kill(parent, signal.SIGSTOP)
    try:
        for number in range(1000, 3000):  # as at the ends of that many runs
            script_parent.Ticket(connection, number).release()
        script_parent.Ticket(connection, 1).release()  # the run that waits
        later = host.start("true")
    finally:
        os.kill(parent, signal.SIGCONT)
    assert host.result(later).status == 0
    host.until(lambda: set(os.listdir(f"/proc/{parent}/fd")) == {"0", "1", "2"})
    host.let_go()
    assert host.result(waiting).status == 0


def test_a_script_inherits_the_daemons_present_directory_and_umask(host, monkeypatch):
    first_parent = host.parent_pid()
    (host.folder / "other").mkdir()
    monkeypatch.chdir("other")
    assert host.run("pwd -P") == (0, f"{host.folder}/other\n")
    usual = os.umask(0o137)
    try:
        assert host.run("umask") == (0, "0137\n")
    finally:
        os.umask(usual)
    until("the first parent has ended", lambda: has_ended(first_parent))


def test_a_script_inherits_the_daemons_present_resource_limits(host):
    host.parent_pid()
    usual = resource.getrlimit(resource.RLIMIT_CPU)
    resource.setrlimit(resource.RLIMIT_CPU, (1_000_000, usual[1]))
    try:
        assert host.run("ulimit -t") == (0, "1000000\n")
    finally:
        resource.setrlimit(resource.RLIMIT_CPU, usual)


def delete_working_directory(host):
    folder = host.folder / "release"
    folder.mkdir()
    os.chdir(folder)
    folder.rmdir()
    return folder


@pytest.mark.parametrize("is_replaced", [False, True])
def test_scripts_run_after_the_working_directory_has_been_deleted(host, is_replaced):
    assert host.run("true") == (0, "")
    folder = delete_working_directory(host)
    if is_replaced:
        folder.mkdir()
    assert host.run([require("readlink"), "/proc/self/cwd"]) == (0, f"{folder} (deleted)\n")


def test_a_later_daemon_knows_a_parent_that_has_no_working_directory(host):
    delete_working_directory(host)
    assert _is_script_parent(host.parent_pid())


def test_a_line_has_a_shell_of_its_own_which_leads_its_group(host):
    code = "import os, sys; print(sys.argv[1], os.getpid(), os.getpgrp())"
    _, output = host.run(f"exec {sys.executable} -Sc '{code}' $$")
    named, own, group = output.split()
    assert named == own == group


@pytest.mark.parametrize("name", ["dash", "bash", "busybox"])
def test_a_line_finds_the_daemon_in_ppid_but_a_shell_that_it_starts_does_not(name, monkeypatch):
    shell = require(name)
    can_assign = stored_script._can_assign_ppid(shell)
    monkeypatch.setattr(stored_script, "_can_assign_ppid", lambda _: can_assign)
    monkeypatch.setattr(os, "getpid", lambda: 4711)
    line = "echo $PPID ${PPID} $$; /bin/sh -c 'echo $PPID'; exit"
    _, *arguments = with_daemon_as_ppid(("/bin/sh", "-c", line))
    output = subprocess.check_output(["sh", *arguments], executable=shell)
    plain, in_braces, own, of_inner_shell = map(int, output.split())
    assert (plain, in_braces, of_inner_shell) == (4711, 4711, own)


@pytest.mark.parametrize("is_file", [False, True])
def test_a_script_may_signal_its_own_group_and_succeed(host, is_file):
    names = "TERM HUP INT USR1"
    text = f"trap '' {names}; for name in {names}; do kill -$name 0 && kill -$name -$$; done"
    assert host.run(host.file(f"#!/bin/sh\n{text}") if is_file else text) == (0, "")


def test_the_daemon_gets_a_signal_that_a_file_sends_to_its_parent_but_no_other(host):
    received = []
    usual = signal.signal(signal.SIGHUP, lambda number, _: received.append(number))
    try:
        os.kill(host.parent_pid(), signal.SIGHUP)
        assert (host.run("true"), received) == ((0, ""), [])
        assert host.run(host.file("#!/bin/sh\nkill -HUP $PPID")) == (0, "")
        assert received == [signal.SIGHUP]
    finally:
        signal.signal(signal.SIGHUP, usual)


@pytest.mark.parametrize(
    ("line", "status"), [("exit 3", 3), ("exit 137", 137), ("kill 0", 143), ("kill -1 0", 129)]
)
def test_a_failure_is_stored(host, line, status):
    assert host.run(line) == (status, "")


def test_a_script_whose_group_is_killed_counts_as_cut_off(host):
    assert host.result(host.start("kill -9 0")).status == 137
    assert exits_in(host.folder) == {}


def test_a_script_may_ask_for_a_group_of_its_own(host):
    assert host.run([sys.executable, "-Sc", "import os; os.setpgrp()"]) == (0, "")


def test_a_file_without_an_interpreter_runs_and_a_missing_interpreter_is_a_failure(host):
    assert host.run(host.file("echo $1", "word")) == (0, "word\n")
    status, output = host.run(host.file("#!/no/such/shell\n"))
    assert status in (126, 127)
    assert "deploy-the-shop" in output


def test_a_script_that_cannot_start_fails_and_the_next_one_runs(host):
    assert host.result(host.start(["true", "x" * 200_000])).errno == errno.E2BIG
    assert isinstance(host.result(host.start(["true", "a\0b"])), ValueError)
    assert host.run("true") == (0, "")


def test_a_script_runs_even_if_its_files_cannot_be_written(host, caplog):
    (host.folder / "user.exit").mkdir()
    (host.folder / "user.pid").symlink_to("no/such/folder")
    assert host.result(host.start("exit 3")).status == 3
    assert "user.pid, so its program may run twice: No such file" in caplog.text


@pytest.mark.parametrize("name", ["user.pid", "user.exit"])
def test_a_write_that_hangs_holds_up_no_script(host, name):
    hanging = host.folder / name
    other = host.start_waiting(lane="members")
    pid_files = RememberedPidFiles()
    os.mkfifo(hanging)  # opening it hangs until it has a reader
    try:
        assert host.result(host.start("exit 3", pid_files=pid_files)).status == 3
        assert host.result(host.start("exit 4", pid_files=pid_files)).status == 4
        host.let_go()
        assert host.result(other).status == 0
    finally:
        reader = os.open(hanging, os.O_RDONLY | os.O_NONBLOCK)
        hanging.unlink()
        os.close(reader)

    def stores_a_status():
        status = host.result(host.start("exit 5")).status
        return exits_in(host.folder).get("user") == status

    until("the files are written again", stores_a_status)


def test_a_script_that_is_cancelled_before_it_has_started_blocks_its_lane_and_is_ended(host):
    run = host.start(WAITING)
    run.cancel()
    assert isinstance(host.result(host.start("true")), BlockingIOError)
    assert isinstance(host.result(run), CancelledError)
    host.until(lambda: host.program() and not host.program().is_running)
    assert exits_in(host.folder) == {}


def test_a_script_that_the_daemon_ends_counts_as_cut_off_whatever_its_status(host):
    run = host.start_waiting("trap 'exit 0' TERM; ")
    run.cancel()
    assert isinstance(host.result(run), CancelledError)
    host.until(lambda: not host.program().is_running)
    assert exits_in(host.folder) == {}


@pytest.mark.parametrize("end", ["end", "kill"])
def test_a_later_daemon_cuts_off_the_group_of_an_overdue_script_and_no_other(host, end):
    other = host.start_waiting(lane="members")
    host.until(lambda: host.program("members"))
    # The reactor stands still from here on, as if its daemon had gone.
    overdue = host.start("trap 'exit 0' TERM; sleep 600 & echo $! > child; wait", timeout=0.001)
    child = host.folder / "child"
    until("the script runs", lambda: host.program() and child.exists() and child.read_text())
    assert getattr(host.program(), end)()
    until("it has ended", lambda: not host.program().is_running)
    until("so has its child", lambda: has_ended(int(child.read_text())))
    host.let_go()
    host.result(overdue)
    assert host.result(other).status == 0
    assert exits_in(host.folder) == {"members": 0}


def test_a_script_that_a_shutdown_ends_counts_as_cut_off_whatever_its_status(host):
    run = host.start_waiting("trap 'exit 0' TERM; ")
    os.kill(parent_of(run.pid), signal.SIGTERM)
    os.kill(run.pid, signal.SIGTERM)
    assert (host.result(run).status, exits_in(host.folder)) == (143, {})


def test_a_script_counts_as_running_until_its_status_is_stored(host):
    run = host.start_waiting()
    parent = parent_of(run.pid)
    os.kill(parent, signal.SIGSTOP)
    try:
        host.let_go()
        until("the script has ended", lambda: has_ended(run.pid))
        assert host.program().is_running
    finally:
        os.kill(parent, signal.SIGCONT)
    until("it counts as ended", lambda: not host.program().is_running)
    assert exits_in(host.folder) == {"user": 0}
    host.result(run)


@pytest.mark.parametrize(
    ("missing", "error"), [("executable", "/no/python"), ("base_prefix", "encodings")]
)
@pytest.mark.parametrize("dies_before_the_request", [False, True])
def test_the_log_says_why_the_parent_cannot_start(
    host, monkeypatch, caplog, missing, error, dies_before_the_request
):
    class Awaited(script_parent._Interpreter):
        def __init__(self, *arguments, **options):
            super().__init__(*arguments, **options)
            until("it has died", lambda: has_ended(self.pid))

    with monkeypatch.context() as patch:
        patch.setattr(sys, missing, "/no/python")
        if dies_before_the_request:
            patch.setattr(script_parent, "_Interpreter", Awaited)
        run = host.start("true")
    assert isinstance(host.result(run), OSError)
    [line] = [line for line in caplog.messages if "has failed" in line]
    assert error in line
    assert host.run("true") == (0, "")


def test_a_flood_of_errors_neither_holds_the_parent_up_nor_fills_the_log(host, monkeypatch, caplog):
    flood = b"""
import posix
for _ in range(1000):
    try:
        posix.write(2, b"error " * 100)
    except BlockingIOError:
        pass
"""
    monkeypatch.setattr(script_parent, "_STARTER", flood + script_parent._STARTER)
    run = host.start_waiting()
    os.kill(parent_of(run.pid), signal.SIGKILL)
    host.until(lambda: "has failed" in caplog.text)
    host.let_go()
    [line] = [line for line in caplog.messages if "has failed" in line]
    assert script_parent.ERROR_SIZE_MAX < len(line) < script_parent.ERROR_SIZE_MAX + 50
    host.result(run)


def test_an_idle_parent_that_has_died_is_replaced(host):
    parent = host.parent_pid()
    os.kill(parent, signal.SIGKILL)
    until("it has died", lambda: has_ended(parent))
    assert host.parent_pid() != parent


def test_a_script_whose_parent_dies_keeps_its_lane_until_its_end(host, caplog):
    run = host.start_waiting("exec >/dev/null 2>&1; ")
    os.kill(parent_of(run.pid), signal.SIGKILL)
    host.until(lambda: "has died" in caplog.text)
    assert not run.called
    assert host.result(host.start("true", lane="members")).status == 0
    host.let_go()
    assert host.result(run).status_text == "signal: killed"


KILLED_DAEMON = """
import os, sys
from twisted.internet import reactor
from serfd.system.subprocesses.process import run_process
from serfd.system.subprocesses.stored_script import ExitFile

run_process(
    reactor, ["/bin/sh", "-c", sys.argv[1]], env=os.environ, timeout=None, output_max=100,
    pid_file="user.pid", exit_file=ExitFile("user", "user.exit"),
)
reactor.run()
"""


def run_in_a_killed_daemon(line):
    env = {**os.environ, "PYTHONPATH": os.pathsep.join(sys.path)}
    command = [sys.executable, "-c", KILLED_DAEMON, line]
    daemon = subprocess.run(command, env=env, timeout=60, check=False)
    assert daemon.returncode == -signal.SIGKILL


def test_a_script_and_its_child_can_print_if_the_daemon_is_killed_at_once(host):
    flood = "seq 100000 && seq 100000 >&2"
    child = f"until [ -e user.exit ]; do sleep 0.02; done; {flood} && touch done"
    run_in_a_killed_daemon(f"kill -9 $PPID; {WAITING}; ({child}) & {flood}")
    host.let_go()
    until("the script has ended", lambda: exits_in(host.folder))
    assert exits_in(host.folder) == {"user": 0}
    until("so has its child", (host.folder / "done").exists)


def test_a_child_can_print_if_the_daemon_is_killed_just_after_its_script_has_ended(host):
    script_ends = "until [ -s user.exit ]; do sleep 0.02; done"
    run_in_a_killed_daemon(f"({script_ends}; kill -9 $PPID; {WAITING}; seq 100000 && touch done) &")
    host.let_go()
    until("the child has printed", (host.folder / "done").exists)


def test_a_script_can_print_if_its_parent_is_killed_and_later_the_daemon(host):
    script_is_noted = "until [ -s user.pid ]; do sleep 0.02; done"
    kill_parent = "kill -9 $(cut -d ' ' -f 4 /proc/$$/stat)"
    find_guard = f"{require('pgrep')} -P $PPID -f 'output-guar[d]' >/dev/null"
    guard_starts = f"until {find_guard}; do [ ! -e go ] || exit; sleep 0.02; done"
    rest = f"kill -9 $PPID; {WAITING}; seq 100000 && touch done"
    run_in_a_killed_daemon(f"{script_is_noted}; {kill_parent}; {guard_starts}; {rest}")
    host.let_go()
    until("the script has printed", (host.folder / "done").exists)


@pytest.mark.parametrize("guard_at_once", [False, True])
def test_a_script_takes_no_second_process(host, monkeypatch, guard_at_once):
    guarded = []
    monkeypatch.setattr(process, "GUARD_DELAY", 0.0)
    monkeypatch.setattr(OutputGuard, "stand_by", lambda _, outputs: guarded.append(outputs))
    assert host.run("echo done", guard_at_once=guard_at_once) == (0, "done\n")
    assert guarded == []


def test_a_child_can_print_after_its_script_has_been_cut_off(host, monkeypatch):
    monkeypatch.setattr(process, "KILL_AFTER", 600)
    child = f"trap '' TERM; {WAITING}; seq 100000 && touch done"
    run = host.start(f"({child}) & wait")
    host.until(lambda: run.pid and (host.folder / "user.ready").exists())
    output = Path(f"/proc/{run.pid}/fd/1").readlink()
    run.cancel()
    assert isinstance(host.result(run), CancelledError)
    host.until(lambda: output not in open_files())
    host.let_go()
    host.until((host.folder / "done").exists)


def open_files():
    return {file.readlink() for file in Path("/proc/self/fd").iterdir() if file.exists()}


def test_a_child_without_a_guard_does_not_hang_at_a_full_pipe(host, monkeypatch):
    def refuse(*_):
        raise BlockingIOError(errno.EAGAIN, os.strerror(errno.EAGAIN))

    monkeypatch.setattr(process, "_start_shell", refuse)
    assert host.run(f"({WAITING}; seq 100000; echo $? > status) &") == (0, "")
    host.let_go()
    status = host.folder / "status"
    until("the child has ended", lambda: status.exists() and status.read_text())
    assert int(status.read_text()) == 128 + signal.SIGPIPE


def test_a_parent_that_has_been_replaced_takes_none_of_the_output(host, monkeypatch):
    monkeypatch.setattr(process, "OUTPUT_GRACE", 600)
    run = host.start(f"({WAITING}; seq 1000; touch done) &")
    host.parent = ScriptParent(host.reactor)
    host.until(lambda: exits_in(host.folder))
    assert host.result(host.start("true", lane="members")).status == 0
    host.let_go()
    until("the child has printed", (host.folder / "done").exists)
    assert len(host.result(run).stdout.split()) == 1000


def test_a_script_that_cannot_be_killed_does_not_hang_at_a_full_pipe(host, monkeypatch):
    def refuse(*_):  # as for a script that has become root by sudo
        raise PermissionError(errno.EPERM, os.strerror(errno.EPERM))

    monkeypatch.setattr("serfd.system.subprocesses.process.KILL_AFTER", 0.1)
    monkeypatch.setattr(os, "killpg", refuse)
    run = host.start(f"{WAITING}; exec seq 100000", timeout=1)
    assert host.result(run).timed_out
    host.let_go()
    host.until(lambda: not host.program().is_running)
