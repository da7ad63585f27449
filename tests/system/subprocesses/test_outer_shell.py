"""What a script notices of the shell that stores its exit status, with real shells."""

import os
import signal
import subprocess
import sys
from contextlib import suppress

import pytest

from serfd.plugin_host.delivery.programs import exits_in
from serfd.system.subprocesses import outer_shell, proc_stat
from serfd.system.subprocesses.outer_shell import script_group_of, with_exit_file
from serfd.system.subprocesses.pid_file import Program
from tests.end_to_end.processes import LIMIT, until
from tests.programs import require

pytestmark = pytest.mark.slow


class Host:
    """Starts scripts as the daemon does. A line is text, and a file is a list of words."""

    def __init__(self, folder):
        self.folder = folder
        self.env = {"PATH": os.environ["PATH"], "PWD": str(folder)}

    def file(self, text, *arguments):
        path = self.folder / "deploy-the-shop"
        path.write_text(text)
        path.chmod(0o755)
        return [str(path), *arguments]

    def start(self, command):
        argv = ["/bin/sh", "-c", command] if isinstance(command, str) else command
        variables = with_exit_file("token", f"{self.folder}/user.exit", argv)
        return subprocess.Popen(
            outer_shell.ARGV, executable=outer_shell.PROGRAM, env={**self.env, **variables},
            cwd=self.folder, process_group=0, text=True,
            stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE,
        )  # fmt: skip

    def run(self, command):
        """Return the status, which a later daemon must find too, and all output."""
        with self.start(command) as shell:
            output = "".join(shell.communicate(timeout=LIMIT))
        assert exits_in(self.folder) == {"token": shell.returncode}
        return shell.returncode, output


@pytest.fixture(params=["dash", "bash", "busybox", "dash without perl"])
def host(request, tmp_path, monkeypatch):
    """A host with each of the usual programs as its /bin/sh."""
    (tmp_path / "sh").symlink_to(require(request.param.split()[0]))
    monkeypatch.setattr(outer_shell, "PROGRAM", str(tmp_path / "sh"))
    if "without perl" in request.param:
        starters = dict(outer_shell._GROUP_STARTERS)
        del starters["/usr/bin/perl"]
        monkeypatch.setattr(outer_shell, "_GROUP_STARTERS", starters)
    return Host(tmp_path)


def test_a_script_is_the_only_process_with_its_name_its_words_or_its_tables_directory(host):
    require("pgrep")
    text = f'#!/bin/sh\necho $$; pgrep -f "$0"; pgrep -f "$1"; pgrep -f {host.folder}'
    _, output = host.run(host.file(text, f"release-{os.getpid()}"))
    own, *found = output.split()
    assert found == [own] * 3


def test_a_script_gets_its_words_and_no_variable_or_file_of_the_outer_shell(host):
    host.env |= {"LC_ALL": "C", "LANG": "xx_XX", "status": "it's\n$1"}
    text = 'printf "[%s]" "$@"; env -u _ -u SHLVL -u OLDPWD | sort; ls /proc/self/fd'
    command = host.file(f"#!/bin/sh\n{text}", "a 'b'", "", "{c} $d")
    direct = subprocess.run(command, env=host.env, cwd=host.folder, capture_output=True, text=True)
    assert host.run(command) == (0, direct.stdout)


def test_a_script_ignores_no_further_signal(host):
    command = [require("grep"), "^SigIgn", "/proc/self/status"]
    assert host.run(command) == (0, subprocess.check_output(command, text=True))


def test_a_locale_that_is_not_installed_brings_no_error_output(tmp_path):
    host = Host(tmp_path)
    host.env["LC_ALL"] = "xx_XX.UTF-8"
    assert host.run([require("false")]) == (1, "")


@pytest.mark.parametrize("pid", ["$$", "${$}"])
def test_a_line_has_a_shell_of_its_own_which_leads_its_group(host, pid):
    code = "import os, sys; print(sys.argv[1], os.getpid(), os.getpgrp())"
    _, output = host.run(f"exec {sys.executable} -Sc '{code}' {pid}")
    named, own, group = output.split()
    assert named == own == group


def test_a_line_finds_the_daemon_in_ppid_but_a_shell_that_it_starts_does_not(host):
    _, output = host.run("echo $PPID ${PPID} $$; /bin/sh -c 'echo $PPID'; exit")
    plain, in_braces, own, of_inner_shell = map(int, output.split())
    assert (plain, in_braces, of_inner_shell) == (os.getpid(), os.getpid(), own)


@pytest.mark.parametrize("is_file", [False, True])
def test_a_script_may_signal_its_own_group_and_succeed(host, is_file):
    names = "TERM HUP INT USR1"
    text = f"trap '' {names}; for name in {names}; do kill -$name 0 && kill -$name -$$; done"
    assert host.run(host.file(f"#!/bin/sh\n{text}") if is_file else text) == (0, "")


@pytest.mark.parametrize(("line", "status"), [("exit 3", 3), ("kill 0", 143), ("kill -1 0", 129)])
def test_a_failure_is_stored_without_a_word_from_the_outer_shell(host, line, status):
    assert host.run(line) == (status, "")


def test_a_script_whose_group_is_killed_counts_as_cut_off(host):
    with host.start("kill -9 0") as shell:
        assert shell.communicate(timeout=LIMIT) == ("", "")
    assert (shell.returncode, exits_in(host.folder)) == (137, {})


def test_options_for_perl_reach_the_script_and_do_not_keep_it_from_starting(tmp_path):
    host = Host(tmp_path)
    host.env["PERL5OPT"] = "-MNo::Such"
    assert host.run("echo $PERL5OPT") == (0, "-MNo::Such\n")


def test_a_script_may_ask_for_a_group_of_its_own(tmp_path):
    require("perl")
    assert Host(tmp_path).run([sys.executable, "-Sc", "import os; os.setpgrp()"]) == (0, "")


def test_a_file_without_an_interpreter_runs_and_a_missing_interpreter_is_a_failure(host):
    assert host.run(host.file("echo $1", "word")) == (0, "word\n")
    status, output = host.run(host.file("#!/no/such/shell\n"))
    assert status in (126, 127)
    assert "deploy-the-shop" in output


@pytest.mark.parametrize("end", [Program.end, Program.kill])
def test_a_later_daemon_ends_the_scripts_group_and_finds_it_cut_off(host, end):
    with host.start("sleep 600 & echo $$; wait") as shell:
        script = int(shell.stdout.readline())
        try:
            assert script_group_of(shell.pid) == script
            assert end(Program.started(shell.pid, None))
            shell.communicate(timeout=LIMIT)  # `sleep` holds the output open
        finally:
            with suppress(ProcessLookupError):
                os.killpg(script, signal.SIGKILL)
    assert exits_in(host.folder) == {}


def test_a_script_that_a_shutdown_ends_counts_as_cut_off_whatever_its_status(host):
    with host.start("trap 'exit 0' TERM; echo $$; read line") as shell:
        script = int(shell.stdout.readline())
        shell.terminate()
        os.kill(script, signal.SIGTERM)
    assert (shell.returncode, exits_in(host.folder)) == (143, {})


def test_the_script_is_found_if_the_kernel_lists_no_children(tmp_path, monkeypatch):
    def open_unless_list(path, *args, **kwargs):
        return open(path.replace("children", "missing"), *args, **kwargs)

    monkeypatch.setattr(proc_stat, "open", open_unless_list, raising=False)
    with Host(tmp_path).start("echo $$; read line") as shell:
        script = int(shell.stdout.readline())
        assert script_group_of(shell.pid) == script


def test_the_children_of_any_other_program_keep_their_own_groups():
    line = "setsid sh -c 'echo $$; exec cat'; exit"
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen(["sh", "-c", line], process_group=0, **pipes) as program:
        until("the child has begun", program.stdout.readline)
        assert outer_shell.groups_of(program.pid) == [program.pid]
