"""No text from a plugin breaks a reply, a page or a stored file, even if it is not Unicode."""

import pytest

from serfd.base.text import readable
from serfd.rpc.messages import pack
from tests.rpc.client import Client

PLUGIN = """
from serfd.hooks import NodeProblem, hookimpl
TEXT = {text!r}

@hookimpl
async def start(agent):
    agent.record(TEXT, TEXT, TEXT)
    agent.report_problem(NodeProblem(TEXT, TEXT, TEXT, nodes=(TEXT,), subject=TEXT))
    agent.metrics.count(TEXT)
    agent.report_deploy(TEXT, TEXT, TEXT)
    await agent.registry.register("web", {{"port": 80, "check": {{"ttl": "1h"}}}})
    agent.registry.report("web", "critical", TEXT)
    await agent.registry.set_maintenance("web", enable=True, reason=TEXT, by=TEXT)
    await agent.user_event(TEXT)
    agent.query(name=TEXT, timeout=1)

@hookimpl
def user_event(event):
    raise ValueError(TEXT)
"""
COMMANDS = {
    "plugins": None,
    "problems": None,
    "stats": None,
    "cluster-status": None,
    "deploys": None,
    "deliveries": {},
    "history": {},
    "services": {"Stale": True},
}
PAGES = ["status", "plugins", "history", "metrics", "stats", "checks", "cluster"]


@pytest.fixture(params=["ship \ud83d", "ship \ude80", "caf\udce9"], ids=ascii)
def cluster(request, serf_cluster, tmp_path):
    """Two members, of which n1 has a plugin that has passed on such text, and has raised it."""
    (tmp_path / "job.py").write_text(PLUGIN.format(text=request.param))
    cluster = serf_cluster(2, state_dir=str(tmp_path / "state"))
    with cluster.errors_allowed() as errors:
        cluster.load(tmp_path / "job.py", durable=True)
        cluster.run(10)
    assert errors
    assert "start failed" not in cluster.log
    return cluster


def test_rpc_replies_and_no_file_is_unwritable(cluster, serve, agent):
    client = Client(serve(clock=agent.reactor), cluster).shake_hands()
    replies = {}
    for command, body in COMMANDS.items():
        reply = client.ask(command, body)
        cluster.run(5)
        header, replies[command] = reply + client.received()
        assert header["Error"] == "", command
    assert "ValueError" in str(replies["plugins"])
    assert "ValueError" in str(replies["deliveries"])
    assert "internal error" not in cluster.log


def test_http_replies(cluster):
    cluster.load("http", listen=["127.0.0.1:7380"], anonymous="read")
    for page in PAGES:
        client = cluster.connect("127.0.0.1:7380")
        client.send(f"GET /v1/{page} HTTP/1.1\r\nHost: localhost\r\n\r\n".encode())
        cluster.run(5)
        assert client.received.startswith(b"HTTP/1.1 200"), page


def test_half_a_character_is_replaced_while_rpc_keeps_a_byte():
    text = "a\udce9\ud83db\udce9"
    assert readable(text) == "a\ufffd\ufffdb\ufffd"
    assert pack({"": text}).endswith(b"a\xe9\xef\xbf\xbdb\xe9")
