"""A script that fails is a warning in `serfctl status`."""

import pytest


@pytest.fixture
def handler(tmp_path):
    """A script that runs the payload of its event as a command."""
    path = tmp_path / "handler"
    path.write_text('#!/bin/sh\neval "$(cat)"\n')
    path.chmod(0o755)
    return path


NOISY = "echo cannot page >&2; exit 1"


def causes_after(cluster, *commands):
    with cluster.errors_allowed():
        for command in commands:
            cluster.user_event("page", command.encode(), coalesce=False)
    return [each.cause for each in cluster.problems()]


@pytest.mark.parametrize(
    ("command", "why"),
    [
        (NOISY, "exit status 1"),
        ("kill -9 $$", "exit status 137"),
        ("echo FAILED; exit 1", "exit status 1"),
        ("exit 2", "exit status 2"),
    ],
)
def test_a_failure_is_a_warning_until_a_success(serf_cluster, handler, command, why):
    cluster = serf_cluster(1)
    cluster.load("script", handlers=[f"user={handler}", "user=true"])
    (cause,) = causes_after(cluster, command)
    assert "'page'" in cause
    assert cause.endswith(f"script '{handler}': {why}")
    (cause,) = causes_after(cluster, command, command)
    assert "3 failed events" in cause
    assert [(it.subject, it.severity) for it in cluster.problems()] == [("script user", "warning")]
    assert causes_after(cluster, "true") == []


def test_a_warning_does_not_give_the_last_reason_for_all_failures(serf_cluster, handler):
    cluster = serf_cluster(1)
    cluster.load("script", handlers=[f"user={handler}"])
    (cause,) = causes_after(cluster, "exit 2", "exit 2")
    assert "different" not in cause
    (cause,) = causes_after(cluster, "exit 3")
    assert f"for different reasons, the last being: script '{handler}': exit status 3" in cause


def test_a_silent_failure_neither_counts_nor_ends_the_warning(serf_cluster, handler):
    cluster = serf_cluster(1)
    cluster.load("script", handlers=[f"user={handler}"])
    assert causes_after(cluster, *["grep -q web /dev/null"] * 3) == []
    assert len(causes_after(cluster, NOISY, "exit 1")) == 1


@pytest.mark.parametrize("own_process", [False, True])
def test_a_reload_repairs_nothing_and_so_ends_no_warning(serf_cluster, handler, own_process):
    cluster = serf_cluster(1)
    settings = {"handlers": [f"user={handler}"], "own_process": own_process}
    cluster.load("script", **settings)
    handler.chmod(0o644)
    (cause,) = causes_after(cluster, "", "", "")
    assert "Permission denied" in cause
    cluster.reload(**settings)
    assert causes_after(cluster) == [cause]
    handler.chmod(0o755)
    assert causes_after(cluster, "") == []


def test_a_handler_for_queries_that_cannot_start_is_a_warning(serf_cluster, handler):
    cluster = serf_cluster(1)
    cluster.load("script", handlers=[f"query={handler}", "query=echo inactive; exit 3"])
    handler.chmod(0o644)
    with cluster.errors_allowed():
        for _ in range(3):
            cluster.query("load")
    (problem,) = cluster.problems()
    assert problem.subject == "script query"
    assert problem.cause.endswith(f"script '{handler}': exit status 126")


def test_the_warning_shows_no_secret_of_the_handler(serf_cluster, handler):
    cluster = serf_cluster(1)
    cluster.load("script", handlers=[f"user={handler} https://chat.example/T0/s3cr3t-T0KEN"])
    assert len(causes_after(cluster, NOISY, NOISY, NOISY)) == 1
    assert "s3cr3t" not in repr(cluster.problems())


@pytest.mark.parametrize(
    "command",
    [
        "{} -a hunter2",
        "'{}' hunter2",
        "A=hunter2 B='x hunter2' {}",
        'A="x\\" hunter2" B=x\\ hunter2 {}',
        "A=$(echo $(echo x) hunter2) B=`echo hunter2` {}",
        "A=hunter2; ({})&&hunter2",
        "cd / && {} hunter2",
        "cd\n{} hunter2",
        "cd; {} hunter2",
        "A+=hunter2; {}",
        "cd / || exit 1; {} hunter2",
        "cd / || exit\n{} hunter2",
        "cd -P -- / && {} hunter2",
        ">/dev/null 3>&1 4< /dev/null {} hunter2",
    ],
)
def test_the_warning_names_only_the_program(serf_cluster, handler, command):
    cluster = serf_cluster(1)
    cluster.load("script", handlers=[f"user:page={command.format(handler)}"])
    (cause,) = causes_after(cluster, NOISY, NOISY, NOISY)
    assert cause.endswith(f": script '{handler}': exit status 1")
    assert "hunter2" not in repr(cluster.problems())


def test_the_problem_of_a_repeated_event_names_only_the_program(serf_cluster):
    cluster = serf_cluster(1)
    with cluster.errors_allowed():
        cluster.load("script", handlers=["member-join=/bin/false -a hunter2"], resync_members=True)
        cluster.run(10)
    (problem,) = cluster.problems()
    assert problem.cause.endswith("keeps failing: script '/bin/false': exit status 1")


def test_two_handlers_of_one_program_are_told_apart(serf_cluster, handler):
    cluster = serf_cluster(1)
    cluster.load("script", handlers=[f"user={handler} a", f"user={handler} b"])
    first, second = f"script '{handler}':", f"script '{handler} #2':"
    (cause,) = causes_after(cluster, NOISY)
    assert (first in cause, second in cause) == (True, True)
    (cause,) = causes_after(cluster, 'test "$1" = a || exit 3')
    assert (first in cause, second in cause) == (False, True)


def test_a_handler_that_falls_silent_beside_a_success_leaves_no_warning(serf_cluster, handler):
    cluster = serf_cluster(1)
    cluster.load("script", handlers=[f"user={handler} a", f"user={handler} b"])
    assert causes_after(cluster, 'test "$1" = b || exit 3')
    assert causes_after(cluster, 'test "$1" = a') == []


def test_a_handler_without_arguments_gets_no_number(serf_cluster, handler):
    cluster = serf_cluster(1)
    cluster.load("script", handlers=[f"user:other={handler} a", f"user={handler}"])
    (cause,) = causes_after(cluster, NOISY, NOISY, NOISY)
    assert f"script '{handler}':" in cause


def test_a_file_in_handlers_dir_is_named_in_full(serf_cluster, handler, tmp_path):
    (tmp_path / "user").mkdir()
    path = handler.rename(tmp_path / "user/page the team")
    cluster = serf_cluster(1)
    cluster.load("script", handlers_dir=str(tmp_path))
    assert f"script '{path}':" in causes_after(cluster, NOISY, NOISY, NOISY)[0]


@pytest.mark.parametrize(
    ("event", "output", "is_under_systemd", "remedies"),
    [
        ("user", "Read-only file system", True, 1),
        ("query", "open /srv/log: read-only file system", True, 1),
        ("user", "Read-only file system", False, 0),
        ("user", "Permission denied", True, 1),
        ("user", "No such file or directory", True, 0),
    ],
)
def test_a_lack_of_permission_under_systemd_gets_its_remedy(
    serf_cluster, monkeypatch, caplog, event, output, is_under_systemd, remedies
):
    monkeypatch.delenv("INVOCATION_ID", raising=False)
    if is_under_systemd:
        monkeypatch.setenv("INVOCATION_ID", "1")
    cluster = serf_cluster(1)
    cluster.load("script", handlers=[f"{event}=echo {output} >&2; exit 2"])
    with cluster.errors_allowed():
        cluster.user_event("write")
        cluster.query("write")
    assert caplog.text.count("exit status 2; if it needs more than serfd's user") == remedies
