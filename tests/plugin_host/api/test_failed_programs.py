"""A program of `agent.run` that fails leaves a trace, unless the plugin takes its result."""

import textwrap
from subprocess import CalledProcessError

import pytest

from serfd.hooks import ProcessResult, Seconds
from serfd.plugin_host.api.failed_programs import check_result
from tests.features.status.overview.waiting import Client

pytestmark = pytest.mark.usefixtures("both_modes")

FAILS = "['sh', '-c', 'echo no space >&2; exit 7', 'hunter2']"


@pytest.fixture
def run(serf_cluster, tmp_path):
    """Return a function that runs statements in a hook; it returns the log and the last error."""

    def run(statements):
        (tmp_path / "job.py").write_text(
            "import asyncio, subprocess\nfrom serfd.hooks import on_event\n"
            f"@on_event('go')\nasync def go(agent):\n{textwrap.indent(statements, '    ')}\n"
        )
        cluster = serf_cluster(2)
        cluster.load(tmp_path / "job.py")
        with cluster.errors_allowed():
            cluster.user_event("go")
            cluster.run(40)
            error = cluster.stats().last_error
            cluster.stop()
        return cluster.log, error

    return run


def test_a_failure_that_nothing_awaits_is_logged(run):
    log, _ = run(f"agent.run({FAILS})\nagent.run(['true'])")
    assert log.count("never awaited") == 1
    assert "agent.run() was never awaited, and sh has failed: exit status 7" in log


def test_a_failure_that_the_plugin_takes_in_any_way_is_not_logged(run):
    log, error = run(
        f"early = agent.run({FAILS})\nawait agent.run({FAILS})\nawait agent.sleep(1)\n"
        f"agent.run({FAILS}).addCallback(str)\nawait asyncio.gather(agent.run({FAILS}))\n"
        "agent.logger.info('status %d', (await early).status)"
    )
    assert ("status 7" in log, "awaited" in log, error) == (True, False, "")


def test_check_fails_the_hook_and_the_last_error_lacks_the_output(run):
    log, error = run(f"await agent.run(['true'], check=True)\nawait agent.run({FAILS}, check=True)")
    assert error == "user_event('go'): ProgramFailed: sh: exit status 7"
    assert "ProgramOutput: it printed: no space" in log


@pytest.mark.parametrize("call", ["agent.run({})", "agent.run({}, check=True)"])
def test_the_log_has_the_output_although_nothing_awaits_the_program(run, call):
    log, error = run(call.format(FAILS))
    assert (log.count("it printed: no space"), "no space" in error) == (1, False)


def test_the_output_lacks_arguments_that_may_be_secret(run):
    argv = "['sh', '-c', 'echo no $1 at https://a.example/T0P >&2; exit 7', '--token', 'hunter2']"
    log, _ = run(f"await agent.run({argv}, check=True)")
    assert "it printed: no <hidden> at https://" in log


@pytest.mark.parametrize("wrapping", ["plain", "cause", "context", "group"])
def test_the_failed_event_has_the_last_line_but_its_problem_does_not(
    serf_cluster, tmp_path, wrapping
):
    raising = {
        "plain": "raise",
        "cause": "raise OSError('no deploy') from error",
        "context": "raise OSError('no deploy')",
        "group": "raise ExceptionGroup('no deploy', [error]) from None",
    }
    (tmp_path / "job.py").write_text(
        "from serfd.hooks import on_event\n@on_event('go')\nasync def go(agent):\n"
        "    argv = ['sh', '-c', '(echo first; echo no space; echo) >&2; exit 7']\n"
        "    try: await agent.run(argv, check=True)\n"
        f"    except Exception as error: {raising[wrapping]}\n"
    )
    cluster = serf_cluster(1)
    cluster.load(tmp_path / "job.py")
    with cluster.errors_allowed():
        cluster.user_event("go")
        cluster.run(5)
    (row,) = Client(cluster).unfinished()["Deliveries"]
    assert (row["error"].endswith(": no space"), "first" in row["error"]) == (True, False)
    assert cluster.problems()
    assert "no space" not in f"{cluster.problems()} {cluster.stats()}"


def test_the_log_has_each_new_message_of_a_program_that_keeps_a_list_in_step(
    serf_cluster, tmp_path
):
    message = tmp_path / "message"
    message.write_text("not permitted")
    (tmp_path / "firewall.py").write_text(
        "from serfd.hooks import keep_in_step\nclass Plugin:\n"
        "    def __init__(self, agent):\n"
        "        self.agent = agent\n"
        "        keep_in_step(agent, self.update, while_isolated=True)\n"
        "    async def update(self, members):\n"
        f"        await self.agent.run(['sh', '-c', 'cat {message} >&2; exit 1'], check=True)\n"
    )
    cluster = serf_cluster(2)
    with cluster.errors_allowed() as errors:
        cluster.load(tmp_path / "firewall.py")
        cluster.run(10)
        message.write_text("no such table")
        cluster.run(30)
    assert len(errors) == 2
    assert "at DEBUG\nit printed: not permitted" in cluster.log
    assert "at DEBUG\nit printed: no such table" in cluster.log
    (problem,) = cluster.problems()
    assert "see the program's output in the log" in problem.remedy
    assert "no such table" not in f"{problem} {cluster.stats()}"


@pytest.mark.parametrize(
    "call",
    [
        "agent.run({})",
        "await agent.run({}, check=True)",
        "try: await agent.run({}, check=True)\n"
        "except Exception as error: agent.logger.error('%r', error)",
    ],
    ids=["unawaited", "raised", "repr"],
)
def test_the_log_lacks_stdout_which_may_be_a_secret(run, call):
    log, _ = run(call.format("['sh', '-c', 'echo password | tr a-z A-Z; exit 7']"))
    assert ("exit status 7" in log, "PASSWORD" in log) == (True, False)


def test_the_error_of_check_is_caught_as_that_of_subprocess_is(run):
    log, _ = run(
        f"try: await agent.run({FAILS}, check=True)\n"
        "except subprocess.CalledProcessError as error:\n"
        "    agent.logger.info('caught %d %r', error.returncode, error.stderr)"
    )
    assert "caught 7 b'no space\\n'" in log


def test_check_without_await_counts_as_an_error(run):
    _, error = run(f"agent.run({FAILS}, check=True)")
    assert "nothing has awaited it or handled the error: ProgramFailed: sh: exit status 7" in error


def test_a_program_that_exits_with_0_at_its_timeout_has_failed():
    result = ProcessResult(status=0, stdout=b"", stderr=b"", timed_out=True, seconds=Seconds(60))
    with pytest.raises(CalledProcessError, match="deploy: did not finish within its timeout"):
        check_result(result, ["deploy"]).raiseException()


def test_check_without_await_is_reported_at_once(run):
    log, _ = run(f"agent.run({FAILS}, check=True)\nawait agent.sleep(5)\nagent.logger.info('woke')")
    assert log.index("nothing has awaited it") < log.index("woke")
