"""The plugin `http`: what may be secret is only for the clients that the operator has named."""

import pytest

from serfd.hooks import hookimpl
from tests.plugins.http.http_clients import TOKENS, ask, follow, get

pytestmark = pytest.mark.slow


class Quoting:
    """Fails with the payload in its error, and writes it into the history."""

    def __init__(self, agent):
        self.agent = agent

    @hookimpl
    def user_event(self, event):
        self.agent.record("login", event.payload.decode())
        raise ValueError(event.payload.decode())


@pytest.fixture
def cluster(serf_cluster):
    cluster = serf_cluster(2)
    cluster.load("http", tokens=TOKENS)
    return cluster


def test_the_output_of_a_files_check_needs_a_name(cluster, tmp_path):
    (tmp_path / "lb.j2").write_text("password hunter2")
    files = {"template": str(tmp_path / "lb.j2"), "target": str(tmp_path / "lb.cfg")}
    cluster.load("template", **files, check="cat {}; exit 1")
    cluster.run(10)
    anonymous = ask(cluster, "GET", "/v1/status")
    named = ask(cluster, "GET", "/v1/status", token="read")
    assert "its check failed" in str(anonymous.json)
    assert ("hunter2" in str(anonymous.json), "hunter2" in str(named.json)) == (False, True)


def test_an_anonymous_stream_marks_payloads_as_withheld(cluster):
    anonymous, named = follow(cluster), follow(cluster, token="read")
    cluster.user_event("login", "hunter2")
    late = follow(cluster, "/v1/events?history=1")
    for client in (anonymous, late):
        ((_, _, data),) = client.records()
        assert (data["name"], data["withheld"], "payload" in data) == ("login", True, False)
    assert named.records()[0][2]["payload"] == "hunter2"


@pytest.mark.parametrize(
    "path", ["/v1/events?types=user:login", "/v1/events?types=member-*,query", "/v1/log"]
)
def test_streams_that_are_useless_without_payloads_need_a_name(cluster, path):
    assert ask(cluster, "GET", path).status == 401
    assert ask(cluster, "GET", path, token="read").status == 200


@pytest.mark.parametrize("path", ["/v1/status", "/v1/cluster", "/v1/plugins", "/v1/history"])
def test_errors_that_quote_a_payload_need_a_name(cluster, path):
    cluster.load(Quoting, "quoting")
    with cluster.errors_allowed():
        for _ in range(3):
            cluster.user_event("login", "hunter2", coalesce=False)
        clients = follow(cluster, path), follow(cluster, path, token="read")
        cluster.run(5)
    anonymous, named = (client.reply().body for client in clients)
    assert (b"hunter2" in anonymous, b"withheld" in anonymous) == (False, True)
    assert b"hunter2" in named


def test_what_a_script_prints_is_in_the_log_only_for_admins(cluster):
    cluster.load("script", handlers=["user:login=cat >&2"])
    reader, admin = (follow(cluster, "/v1/log", token=right) for right in ("read", "admin"))
    cluster.user_event("login", "hunter2")
    cluster.run(2)
    assert b"'cat >&2': hunter2" in admin.received()
    public = reader.received()
    assert (b"hunter2" in public, b"<hidden>" in public) == (False, True)


@pytest.mark.parametrize("width", [10, 5000], ids=["whole", "cut"])
def test_what_a_hooks_program_prints_is_in_the_log_only_for_admins(cluster, width):
    class Running:
        @hookimpl
        async def user_event(self, agent, event):
            await agent.run(["sh", "-c", "cat >&2; exit 7"], stdin=stderr, check=True)

    stderr = (b"x" * width + b"hunter2\n") * 8
    cluster.load(Running, "running")
    reader, admin = (follow(cluster, "/v1/log", token=right) for right in ("read", "admin"))
    with cluster.errors_allowed():
        cluster.user_event("login")
        cluster.run(2)
    assert b"hunter2" in admin.received()
    public = reader.received()
    assert (b"hunter2" in public, b"exit status 7" in public) == (False, True)


def seen_by(cluster, token, *paths):
    clients = [follow(cluster, path, token=token) for path in paths]
    cluster.run(5)
    return b"".join(client.received() for client in clients)


EVERYWHERE = ("log", "status", "cluster", "plugins", "history", "resources", "events?history=99")
FAILING = "printf 'hunter%s' 2 >&2; echo shown; exit 1"


def test_what_a_resources_command_prints_is_only_for_admins(cluster):
    paths = [f"/v1/{path}" for path in (*EVERYWHERE, "owner")]
    with cluster.errors_allowed():
        cluster.load("owner", things={"db": {"gained": FAILING, "prefer": ["n1"]}})
        cluster.run(30)
        assert b"hunter2" in seen_by(cluster, "admin", *paths)
        assert b"hunter2" not in seen_by(cluster, "read", *paths)


def test_the_error_output_of_a_job_is_only_for_admins(cluster):
    cluster.load("runner", "jobs", jobs={"a": {"command": ["sh", "-c", FAILING], "unsigned": True}})
    with cluster.errors_allowed():
        run = ask(cluster, "POST", "/v1/jobs/run", {"job": "a"}, token="write").json["id"]
        cluster.run(2)
    for right, stderr in {"read": "<hidden>", "write": "<hidden>", "admin": "hunter2"}.items():
        shown = get(cluster, f"/v1/jobs/runs/{run}", token=right)
        assert (shown["exit"], shown["stdout"], shown["stderr"]) == (1, "shown\n", stderr)
    assert b"hunter2" not in seen_by(cluster, "read", *(f"/v1/{path}" for path in EVERYWHERE))


def test_members_stay_open(cluster):
    assert "n2" in str(get(cluster, "/v1/members"))


@pytest.mark.parametrize("name", ["login", "it's: a login"])
def test_a_failed_script_names_its_event_but_not_its_error(cluster, name):
    cluster.load("script", handlers=["user=cat >&2; exit 3"])
    with cluster.errors_allowed():
        cluster.user_event(name, "hunter2")
        cluster.run(2)
    (problem,) = get(cluster, "/v1/status")["problems"]
    assert (problem["subject"], repr(name) in problem["cause"]) == ("script user", True)
    assert not any(word in problem["cause"] for word in ("hunter2", "exit status", "'cat'"))
