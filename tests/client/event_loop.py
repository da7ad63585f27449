"""Run a test of the client in an asyncio loop."""

import asyncio
import gc
import sys
import warnings
from collections.abc import Callable, Coroutine
from typing import Any

import pytest

LIMIT = 60.0


def run(
    work: Coroutine[Any, Any, None],
    new_loop: Callable[[], asyncio.AbstractEventLoop] = asyncio.new_event_loop,
) -> None:
    """Run `work` in asyncio's debug mode. Warnings and tasks that are left over are failures."""
    unraisable: list[object] = []

    async def watched() -> None:
        await asyncio.wait_for(work, LIMIT)
        assert asyncio.all_tasks() == {asyncio.current_task()}

    gc.collect()  # what other tests have left is not our concern
    with warnings.catch_warnings(), pytest.MonkeyPatch.context() as patched:
        warnings.simplefilter("error")
        patched.setattr(sys, "unraisablehook", unraisable.append)
        with asyncio.Runner(debug=True, loop_factory=new_loop) as runner:
            runner.run(watched())
        gc.collect()
    assert unraisable == []


async def until(condition: Callable[[], object]) -> None:
    """Turn the loop until `condition` is true."""
    while not condition():
        await asyncio.sleep(0.001)
