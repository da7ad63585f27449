"""Tells the cluster that this machine shuts down on purpose, so that a reboot pages nobody."""

import logging
import os
from contextlib import suppress

from serfd.agent.agent import Agent
from serfd.base.errors import CommandError, NotStored
from serfd.config.durations import Seconds
from serfd.features.services.definitions import NODE
from serfd.features.services.feature import ServicesFeature
from serfd.features.services.withdrawals import UNDRAINED_SHUTDOWN
from serfd.system.subprocesses.process import run_process

_ASK_SYSTEMD = ("systemctl", "is-system-running")
_ANSWER_WITHIN = Seconds(2.0)

_log = logging.getLogger("serfd.agent")


async def announce_if_shutting_down(agent: Agent) -> None:
    """Put the member into maintenance until its restart, if systemd is stopping the machine.

    The daemon asks systemd itself. An `ExecStop` that ran serfctl would have to know the RPC
    address and the token.
    """
    registry = ServicesFeature.of(agent).registry
    if NODE in registry.maintenance() or not await _is_shutting_down(agent):
        return
    try:
        # If the disk is full, the maintenance is not stored. It would end with the restart anyway.
        with suppress(NotStored):
            await registry.withdraw(UNDRAINED_SHUTDOWN)
        # An empty change of tags ends when the present ones have been gossiped.
        await agent.update_tags({}, store_first=False)
    except CommandError as error:
        _log.warning("Cannot announce the machine's shutdown: %s", error)


async def _is_shutting_down(agent: Agent) -> bool:
    try:
        state = await run_process(
            agent.reactor, _ASK_SYSTEMD, env=os.environ, timeout=_ANSWER_WITHIN, output_max=64
        )
    except OSError:  # a machine without systemd
        return False
    return state.stdout.strip() == b"stopping"
