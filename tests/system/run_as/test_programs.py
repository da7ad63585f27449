"""Rules 8 and 9 of the border: the launcher's own limits, its signals and its log."""

import fcntl
import os
import select
import signal
import socket
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

import pytest

from serfd.base.denials import RUN_AS_REFUSAL
from serfd.system.run_as import program, stand_in
from serfd.system.subprocesses.process import KILL_AFTER
from tests.end_to_end.processes import LIMIT, until
from tests.system.run_as.border import DAEMON, EVENT, acting_as, changed, for_script, until_gone

pytestmark = pytest.mark.slow

WITH_CHILD = "sleep 900 >/dev/null 2>&1 & echo $!; wait"
QUERY = EVENT._replace(kind="query")


@contextmanager
def full():
    """Yield the writing end of a pipe that has no room."""
    reading, writing = os.pipe()
    with open(reading), open(writing, "w"):
        os.write(writing, bytes(fcntl.fcntl(writing, fcntl.F_GETPIPE_SZ)))
        yield writing


@contextmanager
def locked(pipe=None):
    """Yield the writing end of a pipe whose lock a `splice` holds. No signal ends a write to it."""
    reading, writing = pipe or os.pipe()
    silent, peer = socket.socketpair()
    # Not in a thread: `acting_as` interrupts all threads, and the lock would be free for a moment.
    argv = [sys.executable, "-I", "-S", "-c", "import os; os.splice(0, 1, 1)"]
    holder = subprocess.Popen(argv, stdin=silent, stdout=writing)
    with open(reading), open(writing, "w"), silent, holder, peer:
        waits_in = Path(f"/proc/{holder.pid}/wchan")
        until("the splice waits", lambda: "unix" in waits_in.read_text())
        yield writing


def test_the_launcher_and_the_daemon_agree_on_what_both_define():
    assert program.KILL_AFTER == KILL_AFTER
    assert stand_in.REFUSAL == RUN_AS_REFUSAL


# 8. The launcher enforces the limits.


def test_the_timeout_ends_a_script_although_the_daemon_does_nothing(border):
    run = border.start(border.script(f"trap 'exit 0' TERM; {WITH_CHILD}", more='timeout = "1s"'))
    child = run.line()
    assert run.end().status == -signal.SIGTERM
    until_gone(child)


def test_the_timeout_of_a_job_ends_it(border):
    assert border.ask(border.job(["sleep", "900"], more='timeout = "0.1s"')).status == -15


def test_a_child_that_outlives_sigterm_is_killed_and_awaited(border):
    run = border.start(border.script("""sh -c 'trap "" TERM; echo $$; exec sleep 900' & wait"""))
    child = run.line()
    run.link.send(stand_in.TERMINATE)
    assert run.end().status == -signal.SIGTERM
    assert not Path(f"/proc/{child}").exists()


@pytest.mark.parametrize("wrapper", ["timeout 20", "setsid -w"])
@pytest.mark.parametrize("is_hangup", [False, True])
def test_work_in_another_group_or_session_ends_with_the_script(border, wrapper, is_hangup):
    run = border.start(border.script(f"{wrapper} sh -c 'echo $$; exec sleep 20'; echo done"))
    child = run.line()
    run.link.shutdown(socket.SHUT_RDWR if is_hangup else socket.SHUT_WR)
    run.launcher.wait()
    assert not Path(f"/proc/{child}").exists()


def test_a_script_that_dies_of_a_signal_takes_its_children_along(border):
    ended = border.ask(border.script("sleep 20 & echo $!; kill -PIPE $$"))
    assert ended.status == -signal.SIGPIPE
    assert not Path(f"/proc/{ended.stdout.strip()}").exists()


def test_work_in_another_group_is_signalled_while_its_parent_still_runs(border):
    line = "trap : TERM; setsid -w sh -c 'echo runs; exec sleep 20' & wait; wait $!; exit 3"
    run = border.start(border.script(line))
    run.line()
    run.link.send(stand_in.TERMINATE)
    assert run.end().status == 3


def test_what_a_script_starts_to_tidy_up_gets_no_sigterm(border):
    line = f"trap 'timeout 9 sleep 0.5; exit $?' TERM; {WITH_CHILD}"
    run = border.start(border.script(line))
    run.line()
    run.link.send(stand_in.TERMINATE)
    assert run.end().status == 0


def test_a_script_does_not_notice_that_its_output_is_closed(border):
    run = border.start(border.script("set -e; seq 100000; seq 100000 >&2"))
    run.output.close()
    assert run.link.recv(100) == b"0\n"


@pytest.mark.parametrize("stall", [locked, full])
def test_a_stalled_output_holds_up_neither_the_timeout_nor_the_next_run(border, stall):
    request = border.job(["sh", "-c", "echo runs; exec sleep 900"], more='timeout = "1s"')
    with stall() as pipe:
        run = border.start(request, files=[pipe, pipe])
        until("the job has ended", lambda: "ended with signal 15" in border.log())
        assert border.ask(request) == (-signal.SIGTERM, "", "runs\n")
        assert select.select([run.link], [], [], 0)[0] == []  # the status follows the output
    assert run.end().status == -signal.SIGTERM


def test_each_stream_is_complete_before_the_status_although_a_daemon_keeps_it_open(border):
    hold = border.write("hold", "")
    late = "while kill -0 $$ 2>&-; do sleep 0.05; done; sleep 0.2; echo late"
    daemon = f"{late}; while [ -e {hold} ]; do sleep 0.05; done; seq 100000 && touch {hold}.over"
    request = border.script(f"({daemon}) & seq 5000; echo error >/dev/stderr")
    stdout, stderr = os.pipe(), os.pipe()
    run = border.start(request, files=[stdout[1], stderr[1]])
    with open(stdout[0], "rb", 0) as printed, open(stderr[0], "rb", 0) as errors:
        for _, lent in stdout, stderr:
            os.close(lent)
        assert run.link.recv(100) == b"0\n"
        numbers = b"".join(b"%d\n" % number for number in range(1, 5001))
        assert printed.read(len(numbers)) == numbers
        assert errors.read(100) == b"error\n"
        assert printed.read(5) == b"late\n"
        run.launcher.wait(LIMIT)
        for stream in printed, errors:  # no process of root's has them any more
            assert select.select([stream], [], [], LIMIT)[0]
            assert stream.read(1) == b""
        hold.unlink()
        until("the daemon has outlived the relay", Path(f"{hold}.over").exists)


def test_a_reader_that_holds_up_a_daemons_output_keeps_its_launcher(border):
    """Otherwise the limit on launchers would not count the process that waits for that reader."""
    hold = border.write("hold", "")
    with full() as pipe:
        line = f"(while [ -e {hold} ]; do sleep 0.05; done; echo late) &"
        run = border.start(border.script(line), files=[pipe, pipe])
        assert run.link.recv(100) == b"0\n"
        hold.unlink()
        waits_in = Path(f"/proc/{run.launcher.pid}/wchan")
        until("it waits", lambda: "unix" in waits_in.read_text())
    assert run.launcher.wait(LIMIT) == 0


def test_a_pipe_that_does_not_block_gets_all_output(border):
    reading, writing = os.pipe()
    os.set_blocking(writing, False)
    run = border.start(border.script("head -c 100000 /dev/zero"), files=[writing, writing])
    os.close(writing)
    with open(reading, "rb") as printed:
        until("the script has ended", lambda: "ended with" in border.log())
        assert len(printed.read()) == 100_000
    assert run.end().status == 0


def test_an_urgent_byte_does_not_block_the_launcher(border):
    run = border.start(border.script("echo runs; sleep 3; echo late", more='timeout = "2s"'))
    run.line()
    run.link.send(b"x", socket.MSG_OOB)
    assert run.end() == (-signal.SIGTERM, "", "")


def test_the_launcher_takes_no_file_from_the_link_while_the_program_runs(border):
    """If it did, it would also close that file, which can block."""
    run = border.start(
        border.script("trap 'echo asked' TERM; echo runs; while :; do sleep 0.1; done 2>&-")
    )
    run.line()
    with acting_as(DAEMON):
        kept, passed = socket.socketpair()
    with kept, passed:
        socket.send_fds(run.link, [stand_in.TERMINATE], [passed.fileno()])
        passed.close()
        assert run.line() == "asked"
        with pytest.raises(BlockingIOError):  # its other end is still open
            kept.recv(1, socket.MSG_DONTWAIT)


def test_a_program_that_cannot_start_is_refused_without_a_write_to_the_daemons_pipe(border):
    request = border.job(["true", "{a}{a}"], more='arguments.a = "x+"', a="x" * 100_000)
    assert "Argument list too long" in border.refusal(request)


@pytest.mark.parametrize("number", [signal.SIGHUP, signal.SIGSTOP, signal.SIGUSR1])
def test_the_daemon_can_ask_for_no_signal_but_sigterm(border, number):
    run = border.start(border.script(WITH_CHILD))
    run.line()
    run.link.send(bytes([number]))
    assert run.end().status == -signal.SIGTERM


def test_the_group_is_killed_when_the_stand_in_has_gone(border):
    run = border.start(border.script(f"trap '' TERM; {WITH_CHILD}"))
    child = run.line()
    run.link.close()
    until_gone(child)


def test_the_group_is_killed_when_the_launcher_is(border):
    run = border.start(border.script(WITH_CHILD, user="bin"))
    child = run.line()
    run.launcher.kill()
    until_gone(child)


def test_sigterm_for_the_launcher_ends_the_program(border):
    run = border.start(border.script(f"trap 'exit 0' TERM; {WITH_CHILD}"))
    run.line()
    run.launcher.terminate()
    assert run.end().status == -signal.SIGTERM


def test_what_a_script_leaves_in_the_background_goes_on(border):
    hold = border.write("hold", "")
    line = f"(while [ -e {hold} ]; do sleep 0.05; done; touch {hold}.over) >/dev/null 2>&1 &"
    assert border.output(border.script(line)) == ""
    hold.unlink()
    until("it has gone on", Path(f"{hold}.over").exists)


def test_a_run_that_is_called_off_at_once_does_not_start(border):
    request = border.script("id")
    run, pipe = border.connect()
    message = len(request).to_bytes(4) + request + stand_in.TERMINATE
    run.link.sendmsg([message], [(1, 1, pipe.to_bytes(4, "little") * 2)])
    os.close(pipe)
    assert run.end() == (-signal.SIGTERM, "", "")
    assert "started" not in border.log()


def test_a_run_that_is_called_off_leaves_no_process_but_its_launcher_on_a_locked_pipe(border):
    request = border.script("id")
    run, unused = border.connect()
    os.close(unused)
    pipe = os.pipe()
    lent = os.open(f"/proc/self/fd/{pipe[1]}", os.O_WRONLY)  # so that the launcher's is the last
    with locked(pipe):
        message = len(request).to_bytes(4) + request + stand_in.TERMINATE
        socket.send_fds(run.link, [message], [lent, lent])
        os.close(lent)
        waits_in = Path(f"/proc/{run.launcher.pid}/wchan")
        until("the launcher closes the pipe", lambda: "pipe" in waits_in.read_text())
    assert run.end().status == -signal.SIGTERM


def test_sigterm_ends_a_launcher_that_only_waits_for_its_reader(border):
    with full() as pipe:
        run = border.start(border.script("echo done"), files=[pipe, pipe])
        waits_in = Path(f"/proc/{run.launcher.pid}/wchan")
        until("it waits", lambda: "ended with" in border.log() and "unix" in waits_in.read_text())
        run.launcher.terminate()
        assert run.end().status == 0


def test_sigterm_during_the_program_also_ends_the_wait_for_its_reader(border):
    with full() as pipe:
        line = f"echo runs; touch {border.folder}/runs; exec sleep 900"
        run = border.start(border.script(line), files=[pipe, pipe])
        until("it has printed", (border.folder / "runs").exists)
        run.launcher.terminate()
        assert run.end().status == -signal.SIGTERM


def test_a_job_has_one_run_at_a_time(border):
    words = ["sh", "-c", "echo runs; exec sleep $0", "{time}"]
    request = border.job(words, more='arguments.time = "[0-9]+"', time="900")
    first = border.start(request)
    assert first.line() == "runs"
    quick = changed(request, values={"time": "0"})
    assert border.refusal(quick) == "it is still running"
    first.link.close()
    assert border.output(quick) == "runs\n"


def test_a_handler_has_one_event_and_as_many_queries_as_concurrency_allows(border):
    line = "echo runs; exec sleep 900"
    event = border.script(line, on="*", more="concurrency = 2")
    query = for_script(line, QUERY)
    for request in event, query, query:
        assert border.start(request).line() == "runs"
    assert "2 runs, all that concurrency allows" in border.refusal(query)
    assert "still running" in border.refusal(for_script(line, EVENT._replace(name="b")))


def test_a_query_gets_no_slot_of_another_handler_with_the_same_script(border):
    line = "echo runs; exec sleep 900"
    border.configure(f"""
        [plugins.a]
        plugin = "script"
        run_as = "root"
        concurrency = 1
        handlers = ["query:a={line}", "query:b={line}"]
    """)
    assert border.start(for_script(line, QUERY)).line() == "runs"
    assert border.start(for_script(line, QUERY)).line() == ""
    assert border.start(for_script(line, QUERY._replace(name="b"))).line() == "runs"


def test_a_query_takes_the_slot_of_the_handler_that_it_names(border):
    line = "echo runs; exec sleep 900"
    border.configure(f"""
        [plugins.a]
        plugin = "script"
        run_as = "root"
        concurrency = 1
        handlers = ["query:a={line}", "query={line}"]
    """)
    for_all = for_script(line, QUERY, filters=["query"])
    first = border.start(for_all)
    assert first.line() == "runs"
    assert border.start(for_script(line, QUERY, filters=["query:a"])).line() == "runs"
    first.link.close()
    assert border.start(changed(for_all, name="b")).line() == "runs"


# 9. The log.


@pytest.mark.parametrize(
    "line",
    [
        "env my-token=sesame true",
        "A=`echo sesame` true",
        "A=${B:-open sesame} true",
        "A=$(echo x)sesame true",
        "echo STATE/sesame",
    ],
)
def test_no_piece_of_a_command_line_is_logged(border, line):
    border.ask(border.script(line.replace("STATE", str(border.state))))
    assert "[plugins.a]" in border.log()
    assert "sesame" not in border.log()


def test_each_start_end_and_refusal_is_logged_without_values_or_command_lines(border):
    event = EVENT._replace(name="sesame", payload=b"sesame")
    border.ask(border.script("cd /; A=sesame test sesame = b", event))
    request = border.job(["true", "{a}", "sesame"], more='arguments.a = "[a-z]+"', a="sesame")
    border.ask(request)
    border.ask(changed(request, values={"a": "sesame!"}))
    border.ask(changed(request, table="a\nforged"))
    lines = [line.partition(" as process")[0] for line in border.log().splitlines()]
    assert lines == [
        "[plugins.a] test for user as root: started",
        "[plugins.a] test for user as root: ended with exit status 1",
        "[plugins.runner] the job 'j' as root: started",
        "[plugins.runner] the job 'j' as root: ended with exit status 0",
        "[plugins.runner]: refused: job 'j': the value of the argument 'a' is not allowed",
        "[plugins.a\\nforged]: refused: [plugins.a\\nforged] has no such job; "
        "if the configuration has changed, run serfctl reload",
    ]


def test_an_invalid_handler_is_not_quoted(border):
    request = border.script("id")
    border.configure(
        'plugins.a = { plugin = "script", run_as = "root", handlers = ["x sesame=1"] }'
    )
    assert "sesame" not in border.refusal(request) + border.log()
