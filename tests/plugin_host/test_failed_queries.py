"""The asker of a query learns whose hooks and scripts have failed, and why, but no output."""

import pytest

from serfd.agent.answers import Answers
from serfd.plugin_host import queries
from serfd.protocol.serf.query_values import QueryParams

FACTS = """
from serfd.hooks import hookimpl

@hookimpl
async def query(agent, query):
    if query.name == "small": return "fine"
    if query.name == "large": return "hunter2" * 300
    if query.name == "broken": raise OSError("hunter2")
    if query.name == "number": return 7
    if query.name == "slow": await agent.sleep(60)
"""
RAISED = "plugin facts has raised an error; see the log there"
TOO_LARGE = "its answer is too large for query_response_size_limit = 1024"


@pytest.fixture
def cluster(serf_cluster, tmp_path):
    (tmp_path / "facts.py").write_text(FACTS)
    cluster = serf_cluster(2)
    cluster.load(tmp_path / "facts.py", on=cluster.names)
    return cluster


def ask(cluster, name, *, want_failures=True):
    """Let n2 ask n1; return the number of answers, and the reason of a failure."""
    answers = Answers()
    params = QueryParams(nodes=["n1"], timeout=2, want_failures=want_failures)
    agent = cluster._hosts["n2"].daemon.agent
    answers.follow(agent.query(name, answered=answers.answered, params=params))
    with cluster.errors_allowed():
        cluster.run(2.1)
    return answers.done.responses, answers.failures.get("n1")


@pytest.mark.usefixtures("both_modes")
@pytest.mark.parametrize(
    ("name", "expected"),
    [
        ("small", (1, None)),
        ("unknown", (0, None)),
        ("broken", (0, RAISED)),
        ("number", (0, RAISED)),
        ("large", (0, TOO_LARGE)),
    ],
)
def test_a_failed_hook_differs_from_none(cluster, name, expected):
    assert ask(cluster, name) == expected


@pytest.mark.parametrize(
    ("script", "expected"),
    [
        ("echo fine", (1, None)),
        ("true", (0, None)),
        ("grep -q web && echo yes", (0, None)),
        ("echo hunter2 >&2; exit 1", (0, "script 'echo': exit status 1")),
        ("/no/such --token=hunter2", (0, "script '/no/such': exit status 127")),
        ("seq 1000", (0, TOO_LARGE)),
    ],
)
def test_a_failed_script_differs_from_one_that_says_no(cluster, script, expected):
    cluster.load("script", handlers=[f"query:load={script}"])
    assert ask(cluster, "load") == expected


def test_an_answer_of_another_handler_replaces_a_failure(cluster):
    cluster.load("script", handlers=["query:broken=echo fine"])
    assert ask(cluster, "broken") == (1, None)


def test_a_plugin_that_is_paused_after_failures_is_named(cluster):
    with cluster.errors_allowed():
        for _ in range(8):
            cluster.query("broken", nodes=["n1"], timeout=0.5)
    reasons = {ask(cluster, "broken")[1] for _ in range(2)}
    assert "plugin facts is failing, and was not asked; see the log there" in reasons


def test_a_member_with_too_many_queries_says_so(cluster):
    for _ in range(queries.QUERIES_SHARE):
        params = QueryParams(nodes=["n1"], timeout=60)
        cluster.simulation.query(cluster._nodes.sender("n2").key, "slow", b"", params)
    cluster.run(5)
    assert ask(cluster, "small") == (0, "its plugins are busy with too many queries")
    with cluster.errors_allowed():
        cluster.run(60)


@pytest.mark.usefixtures("both_modes")
def test_a_plugin_that_asks_finds_the_failures_beside_the_answers(cluster, tmp_path):
    (tmp_path / "asking.py").write_text(
        "from serfd.hooks import on_event\n@on_event('ask')\nasync def ask(agent):\n"
        "    answers = agent.query('broken', nodes=['n2'], acks=True)\n"
        "    acks = [answer.is_ack async for answer in answers]\n"
        "    agent.logger.info('got %s %s', acks, answers.failures)\n"
    )
    cluster.load(tmp_path / "asking.py")
    with cluster.errors_allowed():
        cluster.user_event("ask")
        cluster.run(5)
    assert f"got [True] {{'n2': '{RAISED}'}}" in cluster.log


@pytest.mark.parametrize(("name", "extra"), [("small", False), ("other", False), ("broken", True)])
def test_only_a_failure_costs_packets(serf_cluster, tmp_path, name, extra):
    def packets(*, want_failures):
        cluster = serf_cluster(2)
        cluster.load(tmp_path / "facts.py", on=cluster.names)
        ask(cluster, name, want_failures=want_failures)
        sent = cluster.simulation.packets
        cluster.close()
        return sent

    (tmp_path / "facts.py").write_text(FACTS)
    assert (packets(want_failures=True) != packets(want_failures=False)) is extra
