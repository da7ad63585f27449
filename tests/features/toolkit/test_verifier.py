"""The setting `verify` of generated files, with a program that loads its file as HAProxy does."""

import re
from itertools import count, pairwise

import pytest
from twisted.internet.defer import Deferred, fail
from twisted.internet.task import deferLater

from serfd.config.redaction import remember_secrets
from serfd.features.toolkit.file_digest import BLANK, digests_in
from serfd.hooks import FileSettings, ProcessResult, Seconds
from tests.features.toolkit.generated_files import Generated, exited, names

RELOAD, VERIFY = ("reload",), ("verify",)


def with_digest(members, me, old):
    return BLANK + b"\n" + names(members, me, old)


class Program:
    """Reads its file at a reload, runs it after `start_time`, and ignores reloads meanwhile."""

    def __init__(self, cluster, folder, render=with_digest, **settings):
        settings = {"reload": RELOAD, "verify": VERIFY, **settings}
        self.generated = Generated(cluster, folder, render, **settings)
        self.agent = self.generated.agent
        self.agent.run = self._run
        self.running = b"serfd-digest-0123456789abcdef"
        self.start_time = 0.01
        self.is_loading = self.fails_to_start = False
        self.answer = lambda: exited(0, self.running)
        """Returns how `verify` ends, or a Deferred that fails or hangs."""
        self.reloads = []

    def _run(self, argv, *, timeout, stdin=b""):
        if argv[0] in VERIFY:
            return self._end_soon(self.answer())
        self.reloads.append(self.agent.reactor.seconds())
        self.load()
        return self._end_soon(exited())

    def _end_soon(self, result):
        return deferLater(self.agent.reactor, 0, lambda: result)

    def load(self):
        if not (self.is_loading or self.fails_to_start):
            self.is_loading = True
            content = self.generated.target.read_bytes()
            self.agent.reactor.callLater(self.start_time, self._started, content)

    def _started(self, content):
        self.running, self.is_loading = content, False

    @property
    def is_current(self):
        return self.running == self.generated.target.read_bytes()

    @property
    def drains_wait_for(self):
        return self.generated.file._progress.judge("n1", is_withdrawn=True).why

    @property
    def problems(self):
        return [each for each in self.agent.problems() if each.kind == "file"]


@pytest.fixture
def cluster(serf_cluster):
    return serf_cluster(1)


@pytest.fixture
def program(cluster, tmp_path):
    program = Program(cluster, tmp_path)
    program.generated.start()
    cluster.run(1)
    assert program.is_current
    program.reloads.clear()
    return program


def test_a_reload_that_works_is_not_repeated_and_holds_drains_only_until_it_has(cluster, program):
    program.start_time = 1
    program.generated.settle("a")
    cluster.run(0.9)
    assert "another version" in program.drains_wait_for
    cluster.run(1)
    assert (program.drains_wait_for, program.is_current) == ("", True)
    cluster.run(100)
    assert (len(program.reloads), program.problems) == (1, [])


@pytest.mark.parametrize("second", [["a", "b"], []], ids=["another change", "back to the first"])
def test_a_reload_that_the_program_has_dropped_is_repeated(cluster, program, second):
    program.start_time = 1.5
    program.generated.settle("a")
    program.generated.lines = second
    program.generated.settle()
    for _ in range(60):
        cluster.run(0.1)
        assert program.is_current or program.drains_wait_for
    assert (program.is_current, program.drains_wait_for, len(program.reloads)) == (True, "", 3)


@pytest.mark.slow
def test_a_file_that_fails_to_start_is_an_outage_and_reloads_back_off(cluster, program):
    program.fails_to_start = True
    program.generated.settle("a")
    cluster.run(55)
    assert [each.is_outage for each in program.problems] == [False]
    cluster.run(10)
    assert [each.is_outage for each in program.problems] == [True]
    cluster.run(2200)
    pauses = [round(later - earlier) for earlier, later in pairwise(program.reloads)]
    assert pauses == [2, 4, 8, 16, 32, 64, 128, 256, 512, 600, 600]
    assert "another version" in program.drains_wait_for

    program.fails_to_start = False
    program.load()  # a person restarts the program
    cluster.run(3)
    assert (program.problems, program.drains_wait_for) == ([], "")


def test_a_new_version_gets_its_reload_repeated_soon_but_does_not_end_the_outage(cluster, program):
    program.fails_to_start = True
    program.generated.settle("a")
    cluster.run(300)
    program.generated.settle("b")
    assert [each.is_outage for each in program.problems] == [True]
    program.fails_to_start = False
    cluster.run(3)
    assert (program.is_current, program.problems) == (True, [])


def fails_with(stderr):
    return ProcessResult(1, b"password = in-the-configuration", stderr, False, Seconds(0))


def test_the_end_of_a_failing_commands_stderr_is_shown_without_secrets(cluster, program, caplog):
    remember_secrets("n1", ["a-long-t0ken"])
    stderr = b"x" * 900 + b"\nhttp://lb/?key=1234: a-long-t0ken is refused\n\x1b[0m\n"
    program.answer = lambda: fails_with(stderr)
    program.generated.settle("a")
    cluster.run(11)
    (problem,) = program.problems
    assert "exit status 1; it printed: …xx" in problem.cause
    assert problem.cause.endswith("http://lb/<hidden>: <hidden> is refused | \\x1b[0m")
    assert problem.cause in caplog.text
    assert "in-the-configuration" not in caplog.text


def test_an_error_that_changes_with_each_question_does_not_fill_the_log(cluster, program, caplog):
    numbers = count()
    program.answer = lambda: fails_with(b"refused after %d ms" % next(numbers))
    program.generated.settle("a")
    cluster.run(11)
    first = program.problems
    cluster.run(10)
    assert program.problems == first
    program.answer = lambda: fails_with(b"no access")
    cluster.run(3)
    assert program.problems[0].cause.endswith("no access")
    assert caplog.text.count("cannot verify") == 1


@pytest.mark.parametrize(
    "verify",
    [
        ("http://admin:pw123@127.0.0.1:9000/digest",),
        ("http://admin:pw123/4@127.0.0.1:9000/digest",),
        ("admin:pw123@127.0.0.1:9000/digest",),
        "admin:pw123@127.0.0.1:9000/digest",
    ],
)
def test_a_url_that_is_taken_for_a_program_does_not_show_its_password(
    cluster, tmp_path, caplog, verify
):
    generated = Generated(cluster, tmp_path, with_digest, verify=verify)
    del generated.agent.run  # real programs
    generated.start()
    cluster.run(11)
    (problem,) = generated.agent.problems()
    assert "<hidden>" in problem.cause
    assert "pw123" not in problem.cause + caplog.text


@pytest.mark.parametrize(
    ("answer", "why"),
    [
        (lambda: exited(7, BLANK), "the command failed: .*7"),
        (lambda: exited(0, b"<html>"), "the answer has no digest"),
        (lambda: fail(FileNotFoundError("no such program")), "no such program"),
        (Deferred, "no answer within 10 s"),
    ],
)
def test_no_answer_is_a_warning_without_reloads_and_holds_drains_for_the_timeout(
    cluster, program, answer, why
):
    working, program.answer = program.answer, answer
    program.generated.settle("a")
    cluster.run(9.9)
    assert (bool(program.drains_wait_for), program.problems) == (True, [])
    cluster.run(0.2)
    assert program.drains_wait_for == ""
    program.generated.settle("b")
    assert program.drains_wait_for == ""
    cluster.run(100)
    (problem,) = program.problems
    assert re.search(f"cannot verify .*: {why}", problem.cause)
    assert (problem.is_outage, len(program.reloads)) == (False, 2)

    program.answer = working
    cluster.run(13)
    assert program.problems == []


@pytest.mark.slow
@pytest.mark.parametrize("answer", [Deferred, lambda: exited(1)])
def test_changes_that_keep_coming_do_not_prolong_the_wait_for_an_answer(cluster, program, answer):
    program.answer = answer
    for number in range(25):
        program.generated.settle(str(number))
    assert program.drains_wait_for == ""


def test_a_program_that_is_stopped_ends_the_outage_of_its_old_version(cluster, program):
    program.fails_to_start = True
    program.generated.settle("a")
    cluster.run(70)
    program.answer = lambda: exited(1)
    cluster.run(13)
    assert ([each.is_outage for each in program.problems], program.drains_wait_for) == ([False], "")


@pytest.mark.parametrize("service", ["", "gone"], ids=["unchanged", "kept"])
@pytest.mark.parametrize("is_behind", [False, True])
def test_a_start_reloads_only_a_program_that_is_behind(cluster, program, service, is_behind):
    generated = program.generated
    program.fails_to_start = is_behind
    generated.settle("a")
    Deferred.fromCoroutine(generated.file.stop())
    before, program.fails_to_start = generated.content, False
    cluster.run(100)
    assert len(program.reloads) == 1

    generated.settings["service"] = service
    generated.file = generated.another()
    generated.start()
    cluster.run(3)
    assert (generated.content, program.is_current) == (before, True)
    assert len(program.reloads) == (2 if is_behind else 1)


def test_a_program_that_goes_back_to_an_old_version_later_is_reloaded(cluster, program):
    program.running = b"serfd-digest-0123456789abcdef"
    cluster.run(33)
    assert (program.is_current, len(program.reloads)) == (True, 1)


def test_a_program_that_watches_its_file_is_waited_for(cluster, tmp_path):
    program = Program(cluster, tmp_path, reload=())
    program.generated.start()
    cluster.run(5)
    assert "another version" in program.drains_wait_for
    program.load()
    cluster.run(3)
    assert (program.drains_wait_for, program.reloads) == ("", [])


def test_taking_verify_away_ends_its_problem_and_its_hold(cluster, program):
    generated, program.fails_to_start = program.generated, True
    generated.settle("a")
    cluster.run(70)
    generated.file.take(generated.new_settings(verify=()), names)
    cluster.run(1)
    assert (program.problems, program.drains_wait_for) == ([], "")


def test_a_rendering_without_a_digest_is_written_and_says_what_it_lacks(cluster, tmp_path):
    program = Program(cluster, tmp_path, names)
    program.generated.start()
    cluster.run(1)
    (problem,) = program.problems
    assert "has no digest" in problem.cause
    assert "{{ digest }}" in problem.remedy
    assert (program.is_current, program.drains_wait_for) == (True, "")


@pytest.mark.parametrize("settings", [{"service": "gone"}, {"check": (*VERIFY, "{}")}], ids=str)
def test_a_file_that_serfd_has_not_yet_replaced_needs_no_digest(cluster, tmp_path, settings):
    program = Program(cluster, tmp_path, **settings)
    program.answer = lambda: exited(1)
    program.generated.target.write_text("the package's own\n")
    program.generated.start()
    cluster.run(20)
    assert ["digest" in each.cause or "verify " in each.cause for each in program.problems] == [
        False
    ]


def test_a_reload_that_moves_the_file_away_makes_no_new_version(cluster, program):
    load = program.load
    program.load = lambda: (load(), program.generated.target.unlink())
    program.generated.settle("a")
    cluster.run(100)
    assert (len(program.reloads), program.problems, program.drains_wait_for) == (1, [], "")
    assert program.running.endswith(b"a\n")


def test_without_verify_a_word_like_a_digest_stays_as_it_is(cluster, tmp_path):
    program = Program(cluster, tmp_path, verify=())
    program.generated.start()
    assert digests_in(program.generated.target.read_bytes()) == [BLANK.decode()]


def test_an_invalid_url_is_refused_without_showing_it():
    with pytest.raises(ValueError, match=r"^verify is not of the form http://HOST\[:PORT\]/PATH$"):
        FileSettings(target="/a", verify="http://user:secret@host:port/")
