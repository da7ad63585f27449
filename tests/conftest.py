"""What all tests share: Hypothesis without deadlines, and other people's programs."""

import gc
import logging
import signal

import pytest
from hypothesis import settings

from tests.programs import require

settings.register_profile("serfd", deadline=None, max_examples=100, derandomize=True)
settings.register_profile("fast", deadline=None, max_examples=25, derandomize=True)  # make check
settings.load_profile("serfd")


def pytest_configure() -> None:
    """Let children receive Ctrl-C, also if a shell has started the tests in the background."""
    if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
        signal.signal(signal.SIGINT, signal.default_int_handler)


def pytest_collection_finish() -> None:
    """Keep the garbage collector from looking through thousands of collected tests all the time."""
    gc.collect()
    gc.freeze()


def pytest_runtest_setup(item: pytest.Item) -> None:
    """Tests marked `interop` need the programs it names, or else a real Serf agent."""
    if marker := item.get_closest_marker("interop"):
        for program in marker.args or ("serf",):
            require(program)


@pytest.fixture(autouse=True, scope="module")
def _no_cluster_left_open():
    """An open SerfCluster keeps the plugins' log at DEBUG, which fails tests of other files."""
    logger = logging.getLogger("serfd.plugins")
    before = list(logger.handlers)
    yield
    added = [handler for handler in logger.handlers if handler not in before]
    assert added == [], "a test has not closed its SerfCluster"


@pytest.fixture(scope="session")
def serf_binary() -> str:
    """The path of a real Serf agent."""
    return require("serf")


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport():
    """Escape names of arbitrary bytes in the captured log: xdist can only send valid UTF-8."""
    report = yield
    report.sections = [
        (title, text.encode(errors="backslashreplace").decode()) for title, text in report.sections
    ]
    return report
