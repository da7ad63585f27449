"""What all tests share: `--brief`, Hypothesis without deadlines, and other people's programs."""

import gc
import logging
import re
import signal
import sys
from pathlib import Path

import pytest
from hypothesis import settings

from tests.programs import require

settings.register_profile("serfd", deadline=None, max_examples=100, derandomize=True)
settings.register_profile("fast", deadline=None, max_examples=25, derandomize=True)  # make test
settings.load_profile("serfd")

NOT_BRIEF = re.compile(r"^pytestmark = .*\bmark\.(slow|long|interop)\b", re.MULTILINE)
"""Finds the line that keeps a whole file out of `make test`."""


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--brief",
        action="store_true",
        help="leave out slow tests, files of long ones, and the further cases of a cluster's tests",
    )


def pytest_configure() -> None:
    """Let children receive Ctrl-C, also if a shell has started the tests in the background."""
    if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
        signal.signal(signal.SIGINT, signal.default_int_handler)


@pytest.hookimpl(wrapper=True)
def pytest_collection():
    """Keep the garbage collector from looking through thousands of collected tests all the time."""
    gc.disable()
    try:
        return (yield)
    finally:
        _freeze_survivors()
        gc.enable()


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """With `--brief`, do not import a file whose tests are all left out."""
    if config.getoption("brief") and collection_path.match("test_*.py"):
        return bool(NOT_BRIEF.search(collection_path.read_text())) or None
    return None


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Function]) -> None:
    """Apply `--brief` to the tests that `-m` and `-k` have selected."""
    if not config.getoption("brief"):
        return
    kept, left_out, seen = [], [], set()
    for item in items:
        mode = item.callspec.params.get("both_modes") if hasattr(item, "callspec") else None
        test = item.nodeid.partition("[")[0], mode
        if item.get_closest_marker("slow") or (test in seen and _starts_a_cluster(item)):
            left_out.append(item)
        else:
            kept.append(item)
            seen.add(test)
    config.hook.pytest_deselected(items=left_out)
    items[:] = kept


def _starts_a_cluster(item: pytest.Function) -> bool:
    """Whether a test runs daemons, real or simulated."""
    has_fixture = not {"serf_cluster", "both_modes"}.isdisjoint(item.fixturenames)
    is_simulated = has_fixture or item.path.parent.name == "sim"
    return is_simulated or item.get_closest_marker("daemon") is not None


def pytest_collection_finish() -> None:
    """Hide Trial, which Twisted's test doubles import and no test uses.

    If pytest sees it, it parses Twisted's metadata again for each test, in about 2 ms.
    """
    sys.modules.pop("twisted.trial.unittest", None)


@pytest.fixture(autouse=True, scope="module")
def _quick_garbage_collections():
    """Let a full collection, which some tests make often, skip what earlier files have left."""
    yield
    _freeze_survivors()


def _freeze_survivors() -> None:
    gc.collect()
    gc.freeze()


@pytest.fixture(autouse=True, scope="module")
def _few_loggers():
    """Drop the loggers of a file's nodes and plugin modules: pytest visits all in every test."""
    loggers = logging.root.manager.loggerDict
    before = set(loggers)
    yield
    for name in loggers.keys() - before:
        if name.startswith(("serfd.serf.", "serfd.memberlist.", "serfd_plugin_")):
            del loggers[name]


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
