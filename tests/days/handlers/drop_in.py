"""The source of the Python plugins: `my_hook` is a plain function, and `my_coro` a coroutine."""

import inspect

from tests.days.handlers import noting

HOOK = """
import asyncio

from serfd.hooks import RetryLater, hookimpl


@hookimpl
{define} user_event(agent, event):
    run, act = begin(agent.name, {table!r}, event.payload.decode(), {forbidden_acts!r})
    {sleep}({{"slow": 1, "hang": 60}}.get(act, 0))
    if act == "crash":
        os._exit(1)
    note(run, "end")
    if act == "later":
        raise RetryLater(1)
    if act in ("fail", "quiet"):
        raise RuntimeError("the database is down")

# revision {revision}
"""


def drop_in_source(table, options, revision):
    is_coroutine = table == "my_coro"
    # In the daemon's process, a hook must neither exit nor block.
    if options.get("own_process", True):
        forbidden_acts = []
    elif is_coroutine:
        forbidden_acts = ["crash"]
    else:
        forbidden_acts = ["crash", "slow", "hang"]
    hook = HOOK.format(
        define="async def" if is_coroutine else "def",
        sleep="await asyncio.sleep" if is_coroutine else "time.sleep",
        table=table,
        forbidden_acts=forbidden_acts,
        revision=revision,
    )
    return inspect.getsource(noting) + hook
