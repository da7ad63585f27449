"""`@on_event` gives a function the user events of one name, and leaves all others out."""

import textwrap

import pytest

from serfd.base.errors import ConfigError
from tests.features.status.overview.waiting import Client
from tests.plugin_host.dead_letters.operating import Operator

pytestmark = pytest.mark.usefixtures("both_modes")

HEADER = """
import functools
from serfd.hooks import RetryLater, Struct, hookimpl, on_event

def note(agent, who, event):
    agent.logger.info("ran: %s %s %s on %s", who, event.name, event.text, agent.name)
"""
DEPLOY = """
@on_event("deploy")
async def deploy(agent, event):
    if event.text == "stuck":
        raise RetryLater(20)
    note(agent, "deploy", event)
"""
REST = """
@hookimpl
def user_event(agent, event): note(agent, "rest", event)
"""


@pytest.fixture
def write(tmp_path):
    def write(source, name="job"):
        path = tmp_path / f"{name}.py"
        path.write_text(HEADER + textwrap.dedent(source))
        return path

    return write


@pytest.fixture
def cluster(serf_cluster):
    return serf_cluster(3)


def ran(cluster):
    return [line.partition("ran: ")[2] for line in cluster.log.splitlines() if "ran: " in line]


def test_each_function_gets_the_events_of_its_names(cluster, write):
    source = """
@on_event("reload")
@on_event("restart")
def reload(*, event, agent): note(agent, "reload", event)
"""
    cluster.load(write(DEPLOY + source))
    for name in "deploy", "deplyo", "restart", "reload", "Deploy", "user_event":
        cluster.user_event(name, "x")
    assert ran(cluster) == [
        "deploy deploy x on n1",
        "reload restart x on n1",
        "reload reload x on n1",
    ]
    assert (cluster.stats().hooks, cluster.stats().calls) == (("user_event",), 3)


@pytest.mark.parametrize("source", [DEPLOY + REST, REST + DEPLOY.replace("def deploy", "def z")])
def test_a_general_hook_gets_the_rest(cluster, write, source):
    cluster.load(write(source))
    cluster.user_event("deploy", "v1")
    cluster.user_event("other", "v2")
    assert ran(cluster) == ["deploy deploy v1 on n1", "rest other v2 on n1"]


def test_it_marks_methods_of_every_kind_and_decorated_ones(cluster, write):
    source = """
    def traced(function):
        @functools.wraps(function)
        def wrapper(*args, **kwargs): return function(*args, **kwargs)
        return wrapper

    class Base:
        @on_event("inherited")
        def inherited(self, agent, event): note(agent, type(self).__name__, event)

    class Plugin(Base):
        class Settings(Struct):
            word: str = "set"
        @traced
        @on_event("traced")
        def a(self, agent, event, settings): note(agent, settings.word, event)
        @on_event("static")
        @staticmethod
        def b(agent, event): note(agent, "b", event)
        @classmethod
        @on_event("class")
        def c(cls, agent, event): note(agent, "c", event)
    """
    cluster.load(write(source))
    for name in "inherited", "traced", "static", "class":
        cluster.user_event(name)
    assert [line.split()[0] for line in ran(cluster)] == ["Plugin", "set", "b", "c"]


def test_the_hooks_for_changes_go_on_beside_it(cluster, write):
    source = """
@hookimpl
def member_failed(agent, members): agent.logger.info("ran: failed %s", members[0].name)
@hookimpl
def service_changed(agent): agent.logger.info("ran: service")
"""
    cluster.load(write(DEPLOY + source))
    cluster.set_service("n2", "web")
    cluster.fail("n3")
    assert ran(cluster) == ["service", "failed n3"]


@pytest.mark.parametrize("once", [False, True])
def test_a_mistyped_name_has_no_handler(cluster, write, once):
    cluster.load(write(DEPLOY), on=cluster.names, once=once)
    client = Client(cluster)
    assert client.wait("deplyo").result == "unhandled"
    wait = client.wait("deploy")
    assert wait.result == "succeeded"
    assert "takes every event" not in str(wait.records)
    assert len(ran(cluster)) == (1 if once else 3)


def test_only_the_general_hook_is_said_to_take_every_event(cluster, write):
    cluster.load(write(DEPLOY + REST))
    client = Client(cluster)
    assert "takes every event" not in str(client.wait("deploy").records)
    assert "takes every event" in str(client.wait("other").records)


def test_other_events_neither_wait_nor_reach_the_disk(serf_cluster, write, tmp_path):
    cluster = serf_cluster(2, state_dir=str(tmp_path / "state"))
    cluster.load(write(DEPLOY))
    operator = Operator(cluster)
    operator.send("stuck", "kept-payload")
    operator.send("foreign-payload", name="foreign-name")
    assert cluster.stats().waiting == 2
    stored = b"".join(file.read_bytes() for file in tmp_path.rglob("mailbox.sqlite*"))
    assert (b"kept-payload" in stored, b"foreign" in stored) == (True, False)
    write(DEPLOY.replace("stuck", "other"))
    cluster.reload()


def test_with_once_a_member_without_the_name_leaves_the_event_to_one_with_it(cluster, write):
    cluster.load(write(DEPLOY.replace('"deploy")', '"other")'), "old"), "job", once=True)
    cluster.load(write(DEPLOY.replace('"deploy")', '"other")'), "old"), "job", on="n2", once=True)
    cluster.load(write(DEPLOY), on="n3", once=True)
    for number in range(5):
        cluster.user_event("deploy", f"v{number}")
    cluster.run(30)
    assert ran(cluster) == [f"deploy deploy v{number} on n3" for number in range(5)]


@pytest.mark.parametrize("step", ["reload", "restart"])
def test_a_waiting_event_whose_function_is_removed_is_listed(cluster, write, step):
    cluster.load(write(DEPLOY))
    operator = Operator(cluster)
    operator.send("stuck", "v2")
    write(DEPLOY.replace('@on_event("deploy")', '@on_event("other")'))
    cluster.reload() if step == "reload" else cluster.restart("n1")
    cluster.run(30)
    assert "its handler was removed" in operator.rows()["v2"]["error"]
    assert ran(cluster) == []


def test_an_event_of_another_name_during_new_settings_is_not_listed_as_failed(cluster, write):
    source = """
class Settings(Struct):
    level: int = 0
@hookimpl
async def reload(agent):
    await agent.user_event("other", "during")
    await agent.user_event("deploy", "v1")
    await agent.sleep(5)
"""
    cluster.load(write(DEPLOY + source))
    cluster.reload(level=1)
    assert Operator(cluster).states() == {"during": "none", "v1": "handled"}


@pytest.mark.parametrize(
    ("source", "error"),
    [
        ("@on_event\ndef a(): ...", '@on_event got no name, expected a name, as in @on_event("'),
        ("@on_event('')\ndef a(): ...", "@on_event got '', expected a name"),
        ("@on_event(b'x')\ndef a(): ...", "@on_event got b'x', expected a name"),
        ("@on_event('x')\nclass A: ...", "expected a function"),
        ("@on_event('x')\ndef a(payload): ...", "user_event has no argument 'payload'"),
        (f"{DEPLOY}@on_event('deploy')\ndef e(): ...", "e and deploy both handle the event 'dep"),
        ("@on_event('x')\n@hookimpl\ndef start(): ...", "start has both @on_event and @hookimpl"),
        ("@hookimpl\n@on_event('x')\ndef start(): ...", "start has both @on_event and @hookimpl"),
    ],
)
def test_a_mistake_is_refused_with_its_line(cluster, write, source, error):
    with pytest.raises(ConfigError, match=r"job\.py:\d+") as refused:
        cluster.load(write(source))
    assert error in str(refused.value)


@pytest.mark.parametrize(
    ("source", "warning"),
    [
        ("@on_event('member-join')\ndef a(): ...", "use the hook member_join"),
        ("@on_event('user:deploy')\ndef a(): ...", "leave out 'user:'"),
        ("@on_event('deploy-*')\ndef a(): ...", "use the hook user_event"),
        ("@on_event('x')\ndef a(): ...\n@on_event('y')\ndef a(): ...", "a is defined twice"),
    ],
)
def test_a_function_that_would_never_be_called_gets_a_warning(cluster, write, source, warning):
    cluster.load(write(source))
    assert warning in cluster.log
