"""A pytest plugin for `make coverage`, which stops a test's daemons before they are killed.

A process stores its coverage when it exits, so one that is killed stores none.
"""

import subprocess
from contextlib import suppress

import pytest

from scripts.agent_process import LIMIT


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_teardown(item):
    agents = getattr(item.funcargs.get("agents"), "all", [])
    processes = [agent.process for agent in agents if agent.is_running]
    for process in processes:
        process.terminate()
    for process in processes:
        with suppress(subprocess.TimeoutExpired):  # the test has paused or blocked this daemon
            process.wait(LIMIT)
