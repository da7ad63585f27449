"""The asker of a query is told of a script that is dropped or ended."""

from tests.plugins.script.script_host import Running, result


def test_a_script_that_is_dropped_from_a_full_queue_is_reported():
    running = Running("x", queue=1, concurrency=1)
    for name in "running", "dropped", "waiting":
        running.query(name)
    reason = "its script was not run; see the log there"
    assert running.agent.query_failures == [("dropped", reason)]


def test_a_script_that_is_ended_at_its_timeout_is_reported_without_its_output():
    running = Running("x", timeout="2s")
    running.query("load")
    running.end("x", result(-15, b"hunter2", timed_out=True))
    assert running.agent.query_failures == [("load", "script 'x': ended after 2s")]
