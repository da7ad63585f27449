"""Threads and timers that outlive their plugin; real threads, beside a clock that tests move."""

import gc
import sys
import threading
from types import ModuleType, SimpleNamespace
from weakref import WeakSet

import pytest
from twisted.internet.task import Clock

from serfd.config.durations import Seconds
from serfd.host import host as host_module
from serfd.host.host import PluginHost
from serfd.host.interpreter import origins
from serfd.net.threads import ThreadPools
from tests.host.hosting import outcome

LIBRARY = """
import threading
def wait(began, over):
    began.release()
    over.wait()
def connect(began, over):
    threading.Thread(target=wait, args=(began, over), name="client", daemon=True).start()
    began.acquire()
"""
HEAD = """
import functools, threading, library
from twisted.internet.defer import ensureDeferred
from twisted.internet.task import LoopingCall, deferLater
from library import acts, began, clock, over
def act(): acts.append(1)
def connect(): library.connect(began, over)
def loop(function, *args):
    call = LoopingCall(function, *args)
    call.clock = clock
    call.start(1)
def again(): act(); clock.callLater(1, functools.partial(again))
async def poll():
    while True: await deferLater(clock, 1); act()
"""
CLASS = """
{on_import}
class Plugin:
    class Settings(Struct): level: int = 0
    def __init__(self): {on_init}
    @hookimpl
    def start(self, agent): {on_start}
    def tick(self): act(); clock.callLater(1, self.tick)
"""
CANCELLED = "serfd has cancelled the timers that a stopped version had left"
THREAD = "what a stopped version has started still runs: the thread 'client', in wait() of lib.py"


@pytest.fixture
def library(clock, monkeypatch):
    module = ModuleType("library")
    exec(compile(LIBRARY, "lib.py", "exec"), vars(module))
    vars(module).update(clock=clock, acts=[], began=threading.Semaphore(0), over=threading.Event())
    monkeypatch.setitem(sys.modules, "library", module)
    monkeypatch.setattr(origins, "looping_calls", WeakSet())
    yield module
    end_threads(module)


def end_threads(library):
    library.over.set()
    for thread in threading.enumerate():
        if thread.name == "client":
            thread.join()


@pytest.fixture
def daemon(agent, clock, plugins, library, monkeypatch):
    monkeypatch.setattr(host_module, "MonotonicReactor", Clock)
    clock.report_iterations = lambda watchdog: None
    host = PluginHost(agent, clock, hook_timeout=Seconds(30))
    host.attach([])

    def write(on_import="", on_init="pass", on_start="pass", version=""):
        plugins.write("a", HEAD + CLASS.format(**locals()) + f"# {version}")

    def reload(**tables):
        """Reload; return the warnings, without their advice."""
        done = outcome(host.reload(plugins.load(held=host.kept(), **tables)))
        clock.pump([0.05] * 22)
        assert done == [None]
        return [text.partition(";")[0] for each in host.last_reload for text in each.warnings]

    def problems():
        return [each.cause for each in agent.problems() if each.kind == "plugin"]

    return SimpleNamespace(host=host, write=write, reload=reload, problems=problems)


@pytest.mark.parametrize("place", ["on_import", "on_init", "on_start"])
@pytest.mark.parametrize("timer", ["loop(act)", "again()", "ensureDeferred(poll())"])
def test_timers_end_with_their_plugin_and_those_of_its_successor_stay(
    daemon, library, clock, place, timer
):
    daemon.write(**{place: timer})
    assert daemon.reload(a={}) == []
    daemon.write(**{place: timer}, version="2")
    assert daemon.reload(a={}) == [CANCELLED]
    library.acts.clear()
    clock.pump([1] * 5)
    assert len(library.acts) == 5
    assert daemon.reload() == [CANCELLED]
    assert (clock.getDelayedCalls(), daemon.problems()) == ([], [])


def replace_with_timers(daemon, code, on_start):
    """Start a version with this code, and replace it by an idle one; return the warnings."""
    daemon.write(on_import=code, on_start=on_start)
    daemon.reload(a={})
    daemon.write(version="2")
    return daemon.reload(a={})


@pytest.mark.parametrize(
    ("code", "on_start", "acts"),
    [
        ("", "clock.callLater(300, act); clock.callLater(500, act)", 2),
        (
            "def then(): clock.callLater(100, act)",
            "[clock.callLater(s, then) for s in (9, 150)]",
            2,
        ),
        (
            "async def ban():\n await deferLater(clock, 9); act()\n"
            " await deferLater(clock, 9); act()",
            "ensureDeferred(ban())",
            2,
        ),
    ],
    ids=["timers", "two steps", "coroutine"],
)
def test_timers_that_do_not_repeat_fire_and_leave_no_copy_of_the_plugin(
    daemon, library, clock, caplog, code, on_start, acts
):
    on_start += "; library.old = __import__('weakref').ref(self)"
    assert replace_with_timers(daemon, code, on_start) == []
    clock.pump([1] * 600)
    assert len(library.acts) == acts
    assert (clock.getDelayedCalls(), daemon.problems()) == ([], [])
    assert CANCELLED not in caplog.text
    gc.collect()
    assert library.old() is None


@pytest.mark.parametrize(
    "code",
    [
        "def first(): act(); clock.callLater(100, first)",
        "def first(): act(); clock.callLater(100, lambda: clock.callLater(9, first))",
        "def first(): act(); clock.callLater(100, second)\n"
        "def second(): clock.callLater(100, first)",
        "def first(): act(); deferLater(clock, 20).addCallback(later)\n"
        "def later(_): clock.callLater(100, first)",
        "def first(): act(); deferLater(clock, 20, clock.callLater, 100, first)",
        "def first(): call = LoopingCall(act); call.clock = clock; call.start(100)",
    ],
    ids=["itself", "lambda", "in turns", "by callback", "after other work", "LoopingCall"],
)
def test_a_slow_timer_that_repeats_fires_once_and_ends(daemon, library, clock, caplog, code):
    assert replace_with_timers(daemon, code, "clock.callLater(100, first)") == []
    clock.pump([1] * 600)
    assert (library.acts, clock.getDelayedCalls()) == ([1], [])
    assert caplog.text.count(CANCELLED) == 1


def test_a_file_that_is_put_back_keeps_its_timers_while_the_old_ones_end(daemon, library, clock):
    daemon.write(on_import="def slow(): act(); clock.callLater(100, slow)", on_start="slow()")
    daemon.reload(a={})
    daemon.reload()
    daemon.reload(a={})
    clock.pump([1] * 150)
    library.acts.clear()
    clock.pump([1] * 500)
    assert len(library.acts) == 5


THREADING = """
class Gate(threading.Event):
    def wait(self, timeout=None):
        while not (self.is_set() or library.due.acquire(timeout=0.001)): pass
        return self.is_set()
class Repeating(threading.Timer):
    def run(self):
        while not self.finished.wait(self.interval): self.function()
def later(function, kind=threading.Timer):
    library.timers.append(timer := kind(30, function))
    timer.finished, timer.daemon = Gate(), True
    timer.start()
def tick(): act(); later(tick)
"""


@pytest.mark.parametrize(
    ("on_start", "timers"), [("later(act)", 1), ("later(tick)", 2), ("later(act, Repeating)", 1)]
)
def test_a_timer_of_threading_fires_once(daemon, library, clock, on_start, timers):
    library.due, library.timers = threading.Semaphore(0), []
    assert CANCELLED not in replace_with_timers(daemon, THREADING, on_start)
    library.due.release()
    library.timers[0].join(10)
    clock.advance(1)
    assert [each.finished.is_set() for each in library.timers] == [True] * timers
    assert library.acts == [1]
    clock.pump([1] * 70)
    assert (clock.getDelayedCalls(), daemon.problems()) == ([], [])


def test_new_settings_end_the_timers_of_the_instance_but_not_those_of_the_module(
    daemon, library, clock
):
    daemon.write(on_import="loop(act); connect()", on_start="self.tick()")
    daemon.reload(a={})
    assert daemon.reload(a={"level": 1}) == [CANCELLED]
    library.acts.clear()
    clock.pump([1] * 5)
    assert len(library.acts) == 10


@pytest.mark.parametrize("place", ["on_import", "on_init", "on_start"])
def test_a_librarys_thread_is_a_problem_until_it_ends(daemon, library, clock, caplog, place):
    for version in range(3):
        daemon.write(**{place: "connect()"}, version=version)
        assert daemon.reload(a={}) == [[], [THREAD], [f"{THREAD} and 1 more"]][version]
    assert daemon.problems() == [f"plugin a: {THREAD} and 1 more"]
    assert f"plugin a: {THREAD}; end such work in the hook stop" in caplog.text
    end_threads(library)
    clock.advance(1)
    assert (daemon.problems(), clock.getDelayedCalls()) == ([], [])


@pytest.mark.parametrize("place", ["on_init", "on_start"])
def test_of_two_tables_with_one_file_only_the_removed_one_is_blamed(daemon, place):
    daemon.write(**{place: "connect()"})
    daemon.reload(a={}, b={"plugin": "a"})
    daemon.reload(a={})
    assert daemon.problems() == [f"plugin b: {THREAD}"]


def test_a_thread_that_ends_soon_after_the_stop_is_no_problem(daemon, library, clock):
    daemon.write(on_start="connect()")
    daemon.reload(a={})
    clock.callLater(0.5, end_threads, library)
    assert (daemon.reload(), daemon.problems()) == ([], [])


def test_a_looping_call_of_a_librarys_function_is_reported(daemon):
    daemon.write(on_start="loop(acts.append, 1)")
    daemon.reload(a={})
    assert daemon.reload() == [
        "what a stopped version has started still runs: a LoopingCall of list.append"
    ]


def test_a_thread_of_the_plugins_pool_counts_only_while_it_works(daemon, library, agent, clock):
    finished = threading.Event()
    agent.threads = ThreadPools(SimpleNamespace(callFromThread=lambda *_: finished.set()))
    daemon.write(on_start="agent.in_thread(library.wait, began, over); began.acquire()")
    daemon.reload(a={})
    [warning] = daemon.reload()
    assert "the thread 'plugin a_0', in wait()" in warning
    library.over.set()
    finished.wait()
    clock.advance(1)
    assert daemon.problems() == []
    assert "plugin a_0" in [each.name for each in threading.enumerate()]
