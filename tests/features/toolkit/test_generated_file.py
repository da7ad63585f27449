import os
import re
import stat
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest
from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from serfd.config.durations import Seconds
from serfd.features.toolkit.generated_file import RENDER_TIME_MAX, RETRY
from serfd.hooks import FileSettings, RenderError
from serfd.system.logs.formats import details_of
from serfd.system.storage.disk_deadline import HANGS, WRITE_TIME_MAX
from tests.disk import recorded
from tests.features.toolkit.generated_files import Generated, exited, names

CHECK = ("check", "{}")
RELOAD = ("reload", "now")


@pytest.fixture
def generated(serf_cluster, tmp_path):
    def generated(render=names, *, cluster=None, **settings):
        return Generated(cluster or serf_cluster(1), tmp_path, render, **settings)

    return generated


@pytest.fixture
def joining(serf_cluster):
    """A cluster whose only node is meant to join others."""
    return serf_cluster(1, retry_join=["10.0.0.2"])


# When it is written


def test_a_start_writes_the_file_immediately(generated):
    one = generated()
    one.start()
    assert (one.content, one.renders) == ("n1\n", 1)


def test_the_file_is_written_once_changes_have_paused(generated):
    one = generated()
    one.start()
    for number in range(5):
        one.change(f"n{number}")
        one.cluster.run(0.4)
    assert (one.content, one.renders) == ("n1\n", 1)
    one.cluster.run(0.1)
    assert (one.content, one.renders) == ("n1\nn0\nn1\nn2\nn3\nn4\n", 2)


@pytest.mark.slow
def test_continuous_changes_delay_the_file_by_at_most_wait_max(generated):
    one = generated(wait=Seconds(1), wait_max=Seconds(3))
    one.start()
    for number in range(24):
        assert one.renders == 1
        one.change(f"n{number:02}")
        one.cluster.run(0.125)
    assert one.renders == 2
    # The next wait begins with the next change.
    one.cluster.run(10)
    renders = one.renders
    one.change("later")
    one.cluster.run(0.875)
    assert one.renders == renders
    one.cluster.run(0.125)
    assert one.renders == renders + 1


def test_unchanged_content_is_neither_written_nor_reloaded(generated):
    one = generated(check=CHECK, reload=RELOAD)
    one.target.write_text("n1\n")
    before = one.target.stat()
    one.start()
    one.settle()
    assert one.programs.all() == []
    after = one.target.stat()  # not compared whole: reading it changes its time of access
    assert (after.st_ino, after.st_ctime_ns) == (before.st_ino, before.st_ctime_ns)
    assert one.others == set()


def test_members_are_filtered_by_status_and_tags_and_sorted_by_name(generated):
    one = generated(statuses=("alive", "failed"), tags={"role": "web|api"})
    for name, role in {"b": "web", "a": "api", "c": "web", "d": "db"}.items():
        one.cluster.join(name, tags={"role": role})
    one.cluster.fail("b")
    one.cluster.leave("c")
    one.start()
    assert one.content == "a\nb\n"


def test_a_failed_member_is_left_out_until_it_returns(generated, serf_cluster):
    one = generated(cluster=serf_cluster(3))
    one.start()
    one.cluster.fail("n2")
    one.cluster.run(0.5)
    assert one.content == "n1\nn3\n"
    one.cluster.restart("n2")
    one.cluster.run(0.5)
    assert one.content == "n1\nn2\nn3\n"


def test_without_selected_members_the_old_file_stays_and_that_is_logged_once(generated, caplog):
    one = generated(tags={"role": "web"})
    one.target.write_text("old\n")
    one.start()
    one.cluster.join("n2")
    one.settle()
    assert one.content == "old\n"
    assert caplog.text.count("no member is selected") == 1
    one.cluster.update_tags("n2", role="web")
    one.settle()
    assert one.content == "n2\n"
    one.cluster.update_tags("n2", role="db")
    one.settle()
    one.settle()
    assert one.content == "n2\n"
    assert caplog.text.count("no member is selected") == 2


def test_a_file_with_content_stays_until_another_member_is_met(generated, joining):
    one = generated(cluster=joining, allow_empty=True)
    one.target.write_text("n1\nn2\nn3\n")
    one.start()
    one.settle()
    assert one.content == "n1\nn2\nn3\n"
    assert joining.log.count("no other member has been met yet, leaving it unchanged") == 1
    joining.join("n2")
    joining.run(5)
    assert one.content == "n1\nn2\n"


@pytest.mark.parametrize("before", [None, ""])
def test_a_missing_or_empty_file_is_written_before_another_member_is_met(
    before, generated, joining
):
    one = generated(cluster=joining)
    if before is not None:
        one.target.write_text(before)
    one.start()
    assert one.agent.awaits_others
    assert one.content == "n1\n"


def test_the_file_is_written_after_a_join_that_finds_no_other_member(generated, joining):
    one = generated(cluster=joining)
    one.target.write_text("n1\nold\n")
    one.start()
    one.agent._agent.bootstrap()
    joining.run(1)
    assert one.content == "n1\n"


def test_the_file_stays_while_no_other_member_is_alive(generated, serf_cluster, caplog):
    one = generated(cluster=serf_cluster(2))
    one.start()
    one.cluster.fail("n2")
    one.settle()
    one.settle()
    assert one.content == "n1\nn2\n"
    assert caplog.text.count("no other member answers, leaving it unchanged") == 1
    one.cluster.join("n3")
    one.cluster.run(30)
    assert one.content == "n1\nn3\n"


def test_with_allow_empty_a_file_is_written_while_no_other_member_is_alive(generated, serf_cluster):
    one = generated(cluster=serf_cluster(2), allow_empty=True)
    one.start()
    one.cluster.fail("n2")
    one.cluster.run(0.5)
    assert one.content == "n1\n"


@pytest.mark.parametrize("check", [(), CHECK])
def test_with_in_place_the_file_keeps_its_inode(check, generated):
    one = generated(in_place=True, check=check)
    one.programs.result = exited()
    one.start()
    inode = one.target.stat().st_ino
    one.settle("n2")
    assert one.content == "n1\nn2\n"
    one.lines.clear()
    one.settle()
    assert one.content == "n1\n"
    assert one.target.stat().st_ino == inode
    assert one.others == set()


def test_a_render_error_is_reported_as_a_failure_of_the_plugin(generated):
    def cannot(members, me, old) -> bytes:
        raise RenderError("no such luck")

    one = generated(cannot)
    one.start()
    assert one.cluster.stats().last_error == f"{one.target}: no such luck"


def test_with_allow_empty_a_file_without_members_is_written(generated):
    one = generated(tags={"role": "web"}, allow_empty=True)
    one.target.write_text("old\n")
    one.start()
    assert one.content == ""


def test_new_settings_take_effect_immediately(generated, tmp_path):
    one = generated()
    one.start()
    one.file.take(one.new_settings(target=str(tmp_path / "new")), lambda *_: b"new")
    one.cluster.run(0)
    assert (tmp_path / "new").read_bytes() == b"new"


# Errors


@pytest.mark.parametrize(
    ("error", "logged"),
    [
        (RenderError("no tag"), "no tag"),
        (OSError(5, "Input/output error"), "Input/output error"),
        (ZeroDivisionError("by zero"), "Traceback"),
        (type("Odd", (Exception,), {"__str__": lambda _: 404})(), "Odd"),
    ],
)
def test_a_failed_render_keeps_the_old_file_and_is_retried(generated, caplog, error, logged):
    broken = True

    def render(members, me, old):
        if broken:
            raise error
        return b"good\n"

    one = generated(render)
    one.target.write_text("old\n")
    one.start()
    assert one.content == "old\n"
    assert logged in caplog.text + "".join(map(details_of, caplog.records))
    one.cluster.run(RETRY - 1)
    assert one.renders == 1
    one.cluster.run(1)
    assert one.renders == 2
    broken = False
    one.settle()
    assert one.content == "good\n"
    one.cluster.run(10 * RETRY)
    assert one.renders == 3


@pytest.mark.parametrize("step", ["_found", "_write_beside", "_replace", "_remove"])
def test_a_hanging_disk_is_a_problem_until_the_file_has_caught_up(generated, step):
    one = generated(in_place=step == "_remove")  # a rename leaves nothing to remove
    one.start()
    in_thread, thaw = one.agent.in_thread, Deferred()

    def hang(function, *args, **kwargs):
        if function.__name__ != step.replace("_remove", "work"):  # `eagerly` wraps `_remove`
            return in_thread(function, *args, **kwargs)
        return thaw.addCallback(lambda _: function(*args, **kwargs))

    one.agent.in_thread = hang
    with one.cluster.errors_allowed():
        one.settle("first")
        one.cluster.run(WRITE_TIME_MAX)
    one.settle("second")
    (problem,) = one.agent.problems()
    assert problem.cause == f"cannot keep {one.target} up to date: {HANGS}"
    one.agent.in_thread = in_thread
    thaw.callback(None)
    one.cluster.run(1)
    assert (one.content, one.agent.problems()) == ("n1\nfirst\nsecond\n", [])


def test_a_change_that_is_renamed_into_place_uses_a_thread_four_times(generated):
    one = generated()
    one.start()
    in_thread, steps = one.agent.in_thread, []

    def note(function, *args, **kwargs):
        steps.append(function.__name__)
        return in_thread(function, *args, **kwargs)

    one.agent.in_thread = note
    one.settle("new")
    assert steps == ["_found", "read_and_render", "_write_beside", "_replace"]
    assert (one.content, one.others) == ("n1\nnew\n", set())


def test_a_slow_render_is_abandoned_and_not_started_again_while_it_runs(generated, caplog):
    one = generated()
    in_thread, held = one.agent.in_thread, []

    def hang_in_rendering(function, *args):
        if function.__name__ != "read_and_render":
            return in_thread(function, *args)
        held.append(function)
        return Deferred()

    one.agent.in_thread = hang_in_rendering
    one.start()
    one.cluster.run(RENDER_TIME_MAX)
    assert "longer than 20 s" in caplog.text
    (render,) = held
    one.agent.in_thread = in_thread
    one.settle()
    assert "still running" in caplog.text
    assert (one.renders, one.content) == (0, None)
    render()  # the thread ends after all
    one.settle()
    assert (one.renders, one.content) == (2, "n1\n")


def test_the_check_reads_the_new_file_before_it_replaces_the_old_one(generated):
    one = generated(check=("haproxy", "-c", "-f{}"), check_timeout=Seconds(3))
    one.target.write_text("old\n")
    one.start()
    program = one.programs.one()
    path = Path(program.argv[2].removeprefix("-f"))
    assert program.argv[:2] == ["haproxy", "-c"]
    assert (path.parent, path.read_text()) == (one.target.parent, "n1\n")
    assert program.timeout == 3
    assert one.content == "old\n"
    program.done.callback(exited())
    assert one.content == "n1\n"
    assert one.others == set()


def test_the_temporary_file_matches_no_glob_for_configurations(generated):
    one = generated(check=CHECK)
    one.start()
    (name,) = one.others
    assert name.startswith(".")
    assert Path(name).suffix == ".tmp"
    one.programs.one().done.callback(exited())


@pytest.mark.parametrize(
    ("result", "logged"),
    [
        (
            exited(1, b"".join(b"line %d\n" % n for n in range(25))),
            "its check failed: exit status 1",
        ),
        (exited(0, timed_out=True), "its check failed: not finished after 10 s"),
    ],
)
def test_a_file_that_fails_its_check_is_removed_and_the_old_one_stays(
    generated, caplog, result, logged
):
    one = generated(check=CHECK, reload=RELOAD)
    one.target.write_text("old\n")
    one.start()
    one.programs.one().done.callback(result)
    assert (one.content, one.others) == ("old\n", set())
    assert logged in caplog.text
    if result.stdout:
        assert "(5 lines omitted)" in caplog.text
        assert "check: line 24" in caplog.text
        assert "line 4\n" not in caplog.text
    # The check runs again after a while, and at the next change.
    one.cluster.run(RETRY)
    one.programs.one().done.callback(result)
    one.settle("n2")
    one.programs.one().done.callback(exited())
    one.cluster.run(0)
    assert one.content == "n1\nn2\n"
    assert one.programs.one().argv == list(RELOAD)


def test_a_check_that_cannot_be_started_is_logged(generated, caplog):
    one = generated(check=CHECK)
    one.start()
    one.programs.one().done.errback(OSError(2, "No such file or directory"))
    assert "No such file or directory" in caplog.text
    assert (one.content, one.others) == (None, set())


@pytest.mark.parametrize("reload", [("curl", "-d", "{}"), "curl -d '{}'"])
def test_the_reload_command_keeps_its_braces(generated, reload):
    one = generated(reload=reload)
    one.start()
    assert "{}" in one.programs.one().argv[-1]


def test_after_a_change_the_program_is_reloaded_once(generated, caplog):
    caplog.set_level("INFO")
    one = generated(reload=RELOAD, reload_timeout=Seconds(7))
    one.start()
    program = one.programs.one()
    assert (program.argv, program.timeout) == (list(RELOAD), 7)
    assert one.content == "n1\n"
    program.done.callback(exited())
    one.cluster.run(200)
    assert one.programs.all() == []
    assert one.others == set()
    assert "reloaded" in caplog.text


@pytest.mark.parametrize("edit", [Path.unlink, lambda path: path.write_text("edited\n")])
def test_what_a_reload_does_to_the_file_stays_but_what_others_do_is_undone(edit, generated):
    one = generated(reload=RELOAD)
    one.start()
    edit(one.target)
    one.programs.one().done.callback(exited())
    one.cluster.run(0)
    edited = one.content
    one.cluster.update_tags("n1", tag="not in the file")
    one.cluster.run(100)
    assert (one.programs.all(), one.content) == ([], edited)
    one.target.write_text("overwritten\n")
    one.cluster.run(31)
    assert one.content == "n1\n"
    one.programs.one().done.callback(exited())
    one.cluster.run(0)
    # This reload has left the file alone, so the same edit is now another program's.
    edit(one.target)
    one.cluster.run(31)
    assert one.content == "n1\n"


def test_a_reload_that_moves_the_file_and_fails_gets_it_again_after_growing_pauses(generated):
    one = generated(reload=RELOAD)
    one.start()
    for pause in (1, 2, 4):
        one.target.unlink()
        one.programs.one().done.callback(exited(1))
        one.cluster.run(pause - 0.1)
        assert one.content is None
        one.cluster.run(0.1)
        assert one.content == "n1\n"


def test_changes_during_a_reload_cause_one_more_reload(generated):
    one = generated(reload=RELOAD)
    one.start()
    first = one.programs.one()
    for number in range(3):
        one.settle(f"n{number}")
    assert (one.programs.all(), one.content) == ([], "n1\n")
    first.done.callback(exited())
    one.cluster.run(0)
    assert one.content == "n1\nn0\nn1\nn2\n"
    one.programs.one().done.callback(exited())
    one.cluster.run(200)
    assert one.programs.all() == []


def test_a_failing_reload_is_retried_with_increasing_delays(generated, caplog):
    one = generated(reload=RELOAD)
    one.start()
    waits = []
    for _ in range(9):
        one.programs.one().done.callback(exited(1, b"unit is broken\n"))
        start = one.cluster.now
        while not one.programs.started:
            one.cluster.run(1)
        waits.append(one.cluster.now - start)
    assert waits == [1, 2, 4, 8, 16, 32, 60, 60, 60]
    assert "reload: unit is broken" in caplog.text
    one.programs.one().done.callback(exited())
    one.cluster.run(200)
    assert one.programs.all() == []
    # The next failure starts with a short delay again.
    one.settle("n2")
    one.programs.one().done.callback(exited(1))
    one.cluster.run(1)
    assert one.programs.one().argv == list(RELOAD)


def test_a_failed_reload_is_retried_even_if_the_next_file_fails_its_check(generated):
    one = generated(check=CHECK, reload=RELOAD)
    one.start()
    one.programs.one().done.callback(exited())
    one.cluster.run(0)
    one.programs.one().done.callback(exited(1))
    one.settle("n2")
    one.programs.one().done.callback(exited(1))  # the check
    one.cluster.run(0)
    assert one.programs.one().argv == list(RELOAD)


@pytest.mark.slow
def test_a_reload_interrupted_by_a_crash_is_repeated_after_the_restart(generated):
    one = generated(reload=RELOAD)
    one.start()
    one.programs.one()  # serfd ends before it does
    later = one.another()
    later.start()
    one.cluster.run(0)
    one.programs.one().done.callback(exited())
    one.cluster.run(0)
    assert one.others == set()
    last = one.another()
    last.start()
    one.cluster.run(0)
    assert one.programs.all() == []


def test_new_settings_without_a_reload_end_its_retries(generated):
    one = generated(reload=RELOAD)
    one.start()
    one.programs.one().done.callback(exited(1))
    one.file.take(one.new_settings(reload=()), names)
    one.cluster.run(200)
    assert one.programs.all() == []


def test_a_command_as_a_string_runs_in_a_shell_with_the_path_quoted(serf_cluster, tmp_path):
    folder = tmp_path / "with space"
    folder.mkdir()
    one = Generated(
        serf_cluster(1), folder, check="test -s {} && true", reload="kill -HUP $(cat pid)"
    )
    one.start()
    check = one.programs.one()
    assert check.argv[:2] == ["/bin/sh", "-c"]
    assert check.argv[2].startswith(f"test -s '{folder}/.file.conf.")
    check.done.callback(exited())
    one.cluster.run(0)
    assert one.programs.one().argv == ["/bin/sh", "-c", "kill -HUP $(cat pid)"]


# Stopping


def test_a_stop_waits_for_the_running_program_and_starts_no_other(generated):
    one = generated(reload=RELOAD)
    one.start()
    one.settle("n2")
    stopped = Deferred.fromCoroutine(one.file.stop())
    assert not stopped.called
    one.programs.one().done.callback(exited(1))
    assert stopped.called
    one.cluster.run(200)
    assert (one.programs.all(), one.content) == ([], "n1\n")


def test_a_stop_without_running_programs_finishes_immediately(generated):
    one = generated()
    one.start()
    one.change("n2")
    assert Deferred.fromCoroutine(one.file.stop()).called
    one.cluster.run(200)
    assert one.content == "n1\n"


def test_a_cancelled_stop_ends_the_check_and_removes_the_new_file(generated, caplog):
    one = generated(check=CHECK)
    one.start()
    stopped = Deferred.fromCoroutine(one.file.stop())
    _ = stopped.addErrback(lambda _: None)
    check = one.programs.one()
    stopped.cancel()
    assert isinstance(check.done.result, Failure | None)
    assert check.done.called
    one.cluster.run(200)
    assert (one.content, one.others) == (None, set())
    assert not [record for record in caplog.records if record.levelname != "INFO"]


# The file


def test_a_new_file_has_the_mode_of_the_settings(generated):
    one = generated(mode="0640")
    one.start()
    assert stat.S_IMODE(one.target.stat().st_mode) == 0o640


def test_an_existing_file_keeps_its_mode_and_owner(generated):
    one = generated()
    one.target.write_text("old\n")
    one.target.chmod(0o604)
    if os.getuid() == 0:
        os.chown(one.target, 1234, 2345)
    before = one.target.stat()
    one.start()
    after = one.target.stat()
    assert one.content == "n1\n"
    for name in ("st_mode", "st_uid", "st_gid"):
        assert getattr(after, name) == getattr(before, name)
    assert after.st_ino != before.st_ino
    assert after.st_mtime_ns >= before.st_mtime_ns


def test_a_symbolic_link_stays_and_its_target_is_replaced(generated, tmp_path):
    one = generated()
    (tmp_path / "real").mkdir()
    (tmp_path / "real" / "file").write_text("old\n")
    one.target.symlink_to("real/file")
    one.start()
    assert one.target.is_symlink()
    assert (tmp_path / "real" / "file").read_text() == "n1\n"
    assert [path.name for path in (tmp_path / "real").iterdir()] == ["file"]


@pytest.mark.slow
def test_after_a_crash_at_any_step_the_file_is_whole_and_after_a_kill_it_is_reloaded(
    serf_cluster, tmp_path
):
    before, after = tmp_path / "before", tmp_path / "after"
    before.mkdir()
    after.mkdir()
    cluster = serf_cluster(1)  # its start writes to its own state_dir
    with recorded(before) as disk:
        one = Generated(cluster, before, reload=RELOAD)
        one.start()
        disk.promise("reloaded")
        one.programs.one().done.callback(exited())
        one.settle("n2")
        disk.promise("written")
        one.programs.one()
    for crash in disk.power_failures():
        assert crash.files.get("file.conf") in (None, b"n1\n", b"n1\nn2\n"), crash
    for crash in disk.kills():
        for path in after.iterdir():
            path.unlink()
        for name, content in crash.files.items():
            (after / name).write_bytes(content)
        two = Generated(serf_cluster(1), after, reload=RELOAD)
        two.lines = ["n2"]
        two.start()
        assert two.content == "n1\nn2\n"
        assert two.programs.all(), crash  # it was not reloaded since "n2" came


def test_a_temporary_file_left_by_a_killed_serfd_is_removed(generated):
    one = generated()
    left = one.target.with_name(".file.conf.serfd-web.tmp")
    left.write_text("half")
    one.start()
    assert (one.content, one.others) == ("n1\n", set())


def test_a_file_changed_by_others_during_the_check_is_rendered_again(generated):
    one = generated(lambda members, me, old: (old or b"") + b"more\n", check=CHECK)
    one.target.write_text("old\n")
    one.start()
    one.target.write_text("new\n")
    one.programs.one().done.callback(exited())
    one.cluster.run(0)
    assert (one.content, one.others) == ("new\n", set())
    one.cluster.run(5)
    one.programs.one().done.callback(exited())
    assert one.content == "new\nmore\n"


def test_a_missing_directory_is_logged(generated, caplog, tmp_path):
    one = generated(target=str(tmp_path / "none" / "file"))
    one.start()
    assert "No such file or directory" in caplog.text


# Shell commands after which a file cannot be replaced, only written to.
MOUNTED_BY_ITSELF = 'mount --bind "$1/other" "$1/etc/file.conf"'
IN_A_READ_ONLY_DIRECTORY = (
    'mount --bind "$1/etc" "$1/etc" && mount -o remount,bind,ro "$1/etc" && ' + MOUNTED_BY_ITSELF
)
CHILD = """
import os, sys, pathlib
from tests.features.toolkit.generated_files import Generated, SerfCluster, exited
settings = {"check": "true {}"} if sys.argv[2] == "checked" else {}
one = Generated(SerfCluster(1), pathlib.Path(sys.argv[1]) / "etc", **settings)
inode = one.target.stat().st_ino
one.programs.result = exited()
one.start()
assert one.target.stat().st_ino == inode
print(one.content, one.others)
"""


def in_child(folder: Path, *argv: str, checked: bool = False) -> str:
    """Generate the file in `etc` in a child process, and return what that prints."""
    (folder / "etc").mkdir()
    for name in ("etc/file.conf", "other"):
        (folder / name).write_text("an old and longer content\n")
    path = str(Path(__file__).parents[3])
    done = subprocess.run(
        [*argv, sys.executable, "-c", CHILD, str(folder), "checked" if checked else ""],
        env={**os.environ, "PYTHONPATH": path, "PYTHONDONTWRITEBYTECODE": "1"},
        capture_output=True, text=True, timeout=60,
    )  # fmt: skip
    if "unshare failed" in done.stderr:
        pytest.skip(done.stderr)
    assert done.returncode == 0, done.stderr
    return done.stdout


def mounted(folder: Path, mounts: str, *, checked: bool = False) -> str:
    script = f'{mounts} && shift && exec "$@"'
    return in_child(
        folder, "unshare", "-rm", "sh", "-ec", script, "sh", str(folder), checked=checked
    )


@pytest.mark.slow
@pytest.mark.parametrize("checked", [False, True])
def test_a_file_that_is_a_mount_point_is_written_in_place(tmp_path, checked):
    assert mounted(tmp_path, MOUNTED_BY_ITSELF, checked=checked) == "n1\n set()\n"


@pytest.mark.slow
def test_a_file_in_a_read_only_directory_is_written_in_place(tmp_path):
    assert mounted(tmp_path, IN_A_READ_ONLY_DIRECTORY) == "n1\n set()\n"


@pytest.mark.slow
def test_a_file_in_a_read_only_directory_stays_if_it_must_be_checked_first(tmp_path):
    text = mounted(tmp_path, IN_A_READ_ONLY_DIRECTORY, checked=True)
    assert text == "an old and longer content\n set()\n"


@pytest.mark.slow
def test_a_file_whose_owner_cannot_be_kept_is_written_in_place(tmp_path, monkeypatch):
    nobody = ["setpriv", "--reuid=65534", "--regid=65534", "--clear-groups"]
    monkeypatch.chdir("/")
    if subprocess.run([*nobody, sys.executable, "-c", "import serfd"]).returncode != 0:
        pytest.skip("cannot change the user, or that user cannot run Python")
    with tempfile.TemporaryDirectory() as name:  # a directory that other users can enter
        folder = Path(name)
        folder.chmod(0o755)
        script = 'chmod 777 "$1/etc"; chmod 666 "$1/etc/file.conf"; shift; exec "$@"'
        text = in_child(folder, "sh", "-ec", script, "sh", name, *nobody)
        assert text == "n1\n set()\n"
        assert (folder / "etc/file.conf").stat().st_uid == 0


@pytest.mark.parametrize(
    ("changed", "error"),
    [
        ({"target": "file"}, "expected an absolute path"),
        ({"tags": {"role": "("}}, "the pattern of 'role'"),
        ({"wait": Seconds(6)}, "wait must not be longer than wait_max"),
        ({"check_timeout": Seconds(0)}, "must be longer than 0"),
        ({"check": ("haproxy", "-c")}, "check must contain {}"),
        ({"check": "haproxy -c"}, "check must contain {}"),
        ({"mode": "0999"}, "expected three octal digits"),
    ],
)
def test_invalid_settings_are_rejected(changed, error):
    with pytest.raises(ValueError, match=re.escape(error)):
        FileSettings(**{"target": "/file", **changed})
