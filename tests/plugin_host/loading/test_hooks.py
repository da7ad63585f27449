"""pluggy fires the hooks, whatever their signatures, and leaves no trace when one fails."""

import fcntl
import functools
import gc
import inspect
import traceback

import pytest

from serfd.hooks import RetryLater, hookimpl
from serfd.plugin_host.loading.hooks import hooks_of

in_both_modes = pytest.mark.usefixtures("both_modes")


def is_called_by_pluggy():
    modules = [each.frame.f_globals["__name__"] for each in inspect.stack(0)]
    # pytest has frames of pluggy too, further out.
    others = (each for each in modules if each not in (__name__, "serfd.plugin_host.loading.hooks"))
    return next(others).startswith("pluggy.")


@in_both_modes
def test_pluggy_makes_the_calls_and_returns_their_results(serf_cluster):
    calls = []

    class Probe:
        @hookimpl
        def first_tags(self):
            calls.append(is_called_by_pluggy())
            return {"role": "web"}

        @hookimpl
        def user_event(self, *, event):
            calls.append(is_called_by_pluggy())

        @hookimpl
        def query(self, query):
            calls.append(is_called_by_pluggy())
            return query.payload

    cluster = serf_cluster(1)
    cluster.load(Probe)
    cluster.restart("n1")
    cluster.user_event("go")
    assert cluster.query("echo", b"hello") == {"n1": b"hello"}
    assert cluster.query("echo", b"") == {"n1": b""}
    assert cluster.member("n1").tags["role"] == "web"
    assert calls[-4:] == [True] * 4


def keywords_only(function):
    @functools.wraps(function)
    def decorated(**arguments):
        return function(**arguments)

    return decorated


class KeywordOnly:
    @hookimpl
    def query(self, *, agent, query):
        return f"{query.name} {agent.me.name}"


class Defaults:
    @hookimpl
    async def query(self, query, agent=None):
        return f"{query.name} {agent.me.name}"


class Decorated:
    @hookimpl
    @staticmethod
    @keywords_only
    def query(agent, query):
        return f"{query.name} {agent.me.name}"


class Signed:
    @hookimpl
    def query(self, **arguments):
        return f"{arguments['query'].name} {arguments['agent'].me.name}"

    query.__signature__ = inspect.signature(lambda self, agent, query: None)


@in_both_modes
@pytest.mark.parametrize("plugin", [KeywordOnly, Defaults, Decorated, Signed])
def test_a_hook_gets_its_arguments_by_name(serf_cluster, plugin):
    cluster = serf_cluster(1)
    cluster.load(plugin)
    assert cluster.query("hello") == {"n1": b"hello n1"}


def test_a_hook_that_an_attribute_refers_to_is_called_once(serf_cluster):
    class Deploys:
        def __init__(self):
            self.handler, self.names = self.deploy, []

        @hookimpl(specname="user_event")
        def deploy(self, event):
            self.names.append(event.name)

    cluster = serf_cluster(1)
    plugin = cluster.load(Deploys)
    cluster.user_event("go")
    assert plugin.names == ["go"]


@pytest.fixture
def no_collection():
    gc.disable()
    yield
    gc.enable()


@pytest.mark.usefixtures("no_collection")
@pytest.mark.filterwarnings("ignore::ResourceWarning")
@pytest.mark.parametrize("decorate", [lambda it: it, keywords_only], ids=["plain", "decorated"])
def test_a_failed_hook_frees_its_lock_at_once(tmp_path, decorate):
    class Locker:
        @staticmethod
        @hookimpl
        @decorate
        def start():
            lock = (tmp_path / "lock").open("w")
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            raise RetryLater(1)

    hook = hooks_of(Locker(), "locker")["start"]
    for _ in range(2):
        with pytest.raises(RetryLater):
            hook.fire({"agent": None, "settings": None})


def plain(self):
    raise OSError("down")


def by_name(self, *, event):
    raise StopIteration


async def awaiting(self, agent):
    await agent.sleep(1)
    raise OSError("down")


@pytest.mark.parametrize("function", [plain, by_name, awaiting])
def test_a_logged_traceback_begins_at_the_plugins_own_line(serf_cluster, caplog, function):
    cluster = serf_cluster(1)
    cluster.load(type("Failing", (), {"user_event": hookimpl(function)}))
    with cluster.errors_allowed():
        cluster.user_event("go")
    (logged,) = (each.exc_info[2] for each in caplog.records if each.exc_info)
    assert [each.name for each in traceback.extract_tb(logged)] == [function.__name__]
