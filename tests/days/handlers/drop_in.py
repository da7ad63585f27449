"""The source of the Python plugins: `my_hook` is a plain function, and `my_coro` a coroutine.

On a day with programs, both await the scripts' handler instead.
"""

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
PROGRAM_HOOK = """
from serfd.hooks import hookimpl


@hookimpl
async def user_event(agent, event):
    command = ["sh", {script!r}, {table!r}, "1"]
    await agent.run(command, stdin=event.payload, env={{"SERF_SELF_NAME": agent.name}}, check=True)

# revision {revision}
"""


def program_hook_source(table, script, revision):
    return PROGRAM_HOOK.format(table=table, script=script, revision=revision)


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
