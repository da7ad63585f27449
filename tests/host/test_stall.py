"""Steps are timed, and the stack of a step that takes too long is recorded."""

import signal
import threading
import time
from collections.abc import Callable, Iterator

import pytest

from serfd.config.durations import Seconds
from serfd.host.host import PluginHost
from serfd.host.stall import StallWatch
from tests.host.hosting import start, stats, turns


@pytest.fixture(autouse=True)
def _restored_signal() -> Iterator[None]:
    handler = signal.getsignal(signal.SIGALRM)
    yield
    signal.setitimer(signal.ITIMER_REAL, 0)
    signal.signal(signal.SIGALRM, handler)


def spin_until(is_done: Callable[[], object]) -> None:
    deadline = time.monotonic() + 30
    while not is_done() and time.monotonic() < deadline:
        pass


def spin_until_noticed(watch: StallWatch) -> None:
    spin_until(lambda: watch._place)


def test_a_step_that_takes_too_long_is_reported_with_its_place() -> None:
    watch = StallWatch(Seconds(0.01))
    start = watch.begin()
    spin_until_noticed(watch)
    duration, place = watch.end(start)
    assert duration >= 0.01
    assert "spin_until_noticed" in place


def test_a_long_sleep_is_reported_and_not_cut_short() -> None:
    watch = StallWatch(Seconds(0.01))
    start = watch.begin()
    time.sleep(0.1)
    duration, place = watch.end(start)
    assert duration >= 0.1
    assert "time.sleep(0.1)" in place


def test_a_short_step_has_no_place_and_leaves_no_alarm() -> None:
    watch = StallWatch(Seconds(60))
    assert watch.end(watch.begin())[1] == ""
    assert signal.getitimer(signal.ITIMER_REAL) == (0, 0)


def test_the_outer_step_is_still_watched_after_an_inner_one() -> None:
    watch = StallWatch(Seconds(0.01))
    outer = watch.begin()
    watch.end(watch.begin())
    spin_until_noticed(watch)
    assert "spin_until_noticed" in watch.end(outer)[1]


def test_steps_are_timed_in_other_threads_and_without_the_signal() -> None:
    signal.signal(signal.SIGALRM, lambda number, frame: None)
    seen: list[tuple[float, str]] = []

    def measure() -> None:
        clock = iter([1.0, 3.0])
        watch = StallWatch(Seconds(1), lambda: next(clock))
        seen.append(watch.end(watch.begin()))

    measure()
    signal.signal(signal.SIGALRM, signal.SIG_DFL)
    thread = threading.Thread(target=measure)
    thread.start()
    thread.join()
    assert seen == [(2.0, ""), (2.0, "")]


def test_a_step_that_does_not_end_is_reported_repeatedly() -> None:
    reports: list[tuple[object, float, str]] = []
    watch = StallWatch(
        Seconds(0.01),
        stuck=lambda *report: reports.append(report),
        stuck_after=Seconds(0.03),
    )

    def located() -> int:
        # On a busy machine, an alarm can also interrupt the watch itself.
        return sum("in spin_until" in place for _, _, place in reports)

    start = watch.begin("plugin a: start")
    spin_until(lambda: located() >= 3)
    watch.end(start)
    assert located() >= 3
    assert {step for step, _, _ in reports} == {"plugin a: start"}
    waited = [seconds for _, seconds, _ in reports]
    assert waited[0] >= 0.03
    assert waited == sorted(waited)
    assert signal.getitimer(signal.ITIMER_REAL) == (0, 0)


@pytest.mark.parametrize("define", ["def", "async def"])
@pytest.mark.parametrize(
    "block",
    ["pass", "time.sleep(60)", "serfd_code(self.agent.seen)", "asyncio.run(asyncio.sleep(60))"],
)
def test_a_hook_that_blocks_is_interrupted_but_not_in_serfd(agent, clock, plugins, define, block):
    source = f"""
    @hookimpl
    {define} user_event(self):
        import asyncio, time
        names = dict(__name__="serfd.serf.node", time=time)
        exec("def code(seen): seen.append(1); time.sleep(0.2); seen.pop()", names)
        serfd_code, until = names["code"], time.monotonic() + 20
        while time.monotonic() < until:
            try: {block}; time.sleep(0.01)
            except Exception: pass
    """
    plugins.write("a", source)
    host = PluginHost(agent, clock, hook_timeout=Seconds(0.11))
    start(host, plugins, "a")
    agent.user_event_happens()
    turns(clock)
    found = stats(host, "a")
    assert (found.timeouts, found.stalled_hook, agent.seen) == (1, "user_event", [])
    assert found.stalls
    clock.advance(300)
    assert (found.is_stalling, stats(host, "a").is_stalling) == (True, False)
    assert "own_process" in found.last_error


@pytest.mark.parametrize(("time_max", "is_fed"), [(60, True), (0.01, False)])
def test_the_watchdog_is_fed_only_until_the_step_is_due_to_be_interrupted(time_max, is_fed):
    fed, reports = [], []
    watch = StallWatch(
        0.01,
        stuck=lambda *report: reports.append(report),
        stuck_after=0.02,
        will_recover=lambda: fed.append(1),
    )
    began = watch.begin("step", time_max)
    spin_until(lambda: reports)
    watch.end(began)
    assert bool(fed) is is_fed
